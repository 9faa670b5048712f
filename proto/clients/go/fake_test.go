package millrace

import (
	"encoding/base64"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"millrace.dev/client/internal/pb"
)

// fakeBroker is a node of a cluster in which the test says who leads. It stores nothing.
type fakeBroker struct {
	id      string
	address string
	cluster *fakeCluster

	mu      sync.Mutex
	streams []string // the names of the streams that were opened, with the recipient and the token that they show
	stored  int
}

// fakeCluster has one shard, with all queues and topics.
type fakeCluster struct {
	mu      sync.Mutex
	state   *pb.RoutingState
	changed chan struct{}
}

func newFakeCluster(leader string, nodes map[string]string) *fakeCluster {
	cluster := &fakeCluster{changed: make(chan struct{}), state: &pb.RoutingState{ClusterId: "ö"}}
	for id, address := range nodes {
		cluster.state.Nodes = append(cluster.state.Nodes, &pb.RoutingNode{NodeId: id, ClientAddress: address})
	}
	cluster.state.Leaders = []*pb.ShardLeader{{Shard: 1, NodeId: leader}}
	return cluster
}

func (cluster *fakeCluster) lead(leader string) {
	cluster.mu.Lock()
	defer cluster.mu.Unlock()
	cluster.state.Leaders = []*pb.ShardLeader{{Shard: 1, NodeId: leader}}
	close(cluster.changed)
	cluster.changed = make(chan struct{})
}

// startFakes starts nodes with these ids. The first one leads.
func startFakes(test *testing.T, ids ...string) []*fakeBroker {
	test.Helper()
	var brokers []*fakeBroker
	addresses := map[string]string{}
	for _, id := range ids {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			test.Fatal(err)
		}
		broker := &fakeBroker{id: id, address: listener.Addr().String()}
		server := grpc.NewServer(grpc.UnknownServiceHandler(broker.serve))
		go func() { _ = server.Serve(listener) }()
		test.Cleanup(server.Stop)
		addresses[id] = broker.address
		brokers = append(brokers, broker)
	}
	cluster := newFakeCluster(ids[0], addresses)
	for _, broker := range brokers {
		broker.cluster = cluster
	}
	return brokers
}

func (broker *fakeBroker) serve(_ any, stream grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(stream)
	_, name, _ := strings.Cut(method, "/millrace.v1.")
	shown, _ := metadata.FromIncomingContext(stream.Context())
	line := strings.TrimSpace(strings.Join(slices.Concat([]string{name}, shown["millrace-to"], shown["authorization"]), " "))
	broker.mu.Lock()
	broker.streams = append(broker.streams, line)
	broker.mu.Unlock()
	switch name {
	case "Routing/Locate":
		if err := stream.RecvMsg(&pb.LocateRequest{}); err != nil {
			return err
		}
		return stream.SendMsg(&pb.LocateResponse{Located: []*pb.Located{{Shards: []uint32{1}}}})
	case "Routing/WatchMetadata":
		return broker.report(stream)
	case "Publisher/PublishStream":
		return broker.store(stream)
	case "Consumer/Consume":
		return broker.deliver(stream)
	}
	return status.Error(codes.Unimplemented, name)
}

func (broker *fakeBroker) report(stream grpc.ServerStream) error {
	for {
		broker.cluster.mu.Lock()
		told, changed := broker.cluster.state, broker.cluster.changed
		state := &pb.RoutingState{ClusterId: told.ClusterId, NodeId: broker.id, Nodes: told.Nodes, Leaders: told.Leaders}
		broker.cluster.mu.Unlock()
		if err := stream.SendMsg(state); err != nil {
			return err
		}
		select {
		case <-changed:
		case <-stream.Context().Done():
			return nil
		}
	}
}

func (broker *fakeBroker) store(stream grpc.ServerStream) error {
	credit := &pb.PublishCredit{Messages: 1_000_000, Bytes: 1 << 30}
	if err := stream.SendMsg(&pb.PublishReply{Reply: &pb.PublishReply_Credit{Credit: credit}}); err != nil {
		return err
	}
	for {
		frame := &pb.PublishFrame{}
		if err := stream.RecvMsg(frame); err != nil {
			return err
		}
		decision := &pb.PublishDecision{Sequence: frame.GetSequence()}
		for _, batch := range frame.GetBatches() {
			broker.mu.Lock()
			first := uint64(broker.stored)
			broker.stored += int(batch.GetCount())
			broker.mu.Unlock()
			ack := &pb.Acknowledgement{Offsets: &pb.OffsetRange{First: first, End: first + uint64(batch.GetCount())}}
			stored := &pb.PublishResult_Acknowledged{Acknowledged: ack}
			decision.Results = append(decision.Results, &pb.PublishResult{Outcome: stored})
		}
		if err := stream.SendMsg(&pb.PublishReply{Reply: &pb.PublishReply_Decision{Decision: decision}}); err != nil {
			return err
		}
	}
}

// deliver gives one message to each stream that does not hold it, and confirms all settlements.
func (broker *fakeBroker) deliver(stream grpc.ServerStream) error {
	for {
		frame := &pb.ConsumeFrame{}
		if err := stream.RecvMsg(frame); err != nil {
			return err
		}
		var replies []*pb.ConsumeReply
		if open := frame.GetOpen(); open != nil {
			opened := &pb.ConsumeOpened{Session: []byte("s")}
			replies = append(replies, &pb.ConsumeReply{Reply: &pb.ConsumeReply_Opened{Opened: opened}})
			if len(open.GetHeld()) == 0 {
				one := []*pb.Delivery{{Tag: []byte("t"), Message: &pb.Message{Payload: []byte("5 EUR")}}}
				delivered := &pb.ConsumeReply_Deliveries{Deliveries: &pb.Deliveries{Deliveries: one}}
				replies = append(replies, &pb.ConsumeReply{Reply: delivered})
			}
		}
		if settle := frame.GetSettle(); settle != nil {
			results := &pb.SettleResults{Sequence: settle.GetSequence()}
			replies = append(replies, &pb.ConsumeReply{Reply: &pb.ConsumeReply_Results{Results: results}})
		}
		for _, reply := range replies {
			if err := stream.SendMsg(reply); err != nil {
				return err
			}
		}
		if frame.GetClose() != nil {
			return nil
		}
	}
}

// opened returns the streams of one kind that were opened at this node.
func (broker *fakeBroker) opened(name string) []string {
	broker.mu.Lock()
	defer broker.mu.Unlock()
	var found []string
	for _, line := range broker.streams {
		if rest, isIt := strings.CutPrefix(line, name); isIt {
			found = append(found, strings.TrimSpace(rest))
		}
	}
	return found
}

// until waits for a condition.
func until(test *testing.T, what string, condition func() bool) {
	test.Helper()
	for end := time.Now().Add(10 * time.Second); !condition(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			test.Fatalf("waited in vain for %s", what)
		}
	}
}

// writeToken writes a token that ends after this time, and returns what calls show of it.
func writeToken(test *testing.T, path, name string, life time.Duration) string {
	test.Helper()
	end := float64(time.Now().Add(life).UnixMilli()) / 1000
	claims := fmt.Sprintf(`{"sub": %q, "exp": %f}`, name, end)
	token := "x." + base64.RawURLEncoding.EncodeToString([]byte(claims)) + ".y"
	// Kubernetes replaces the file as a whole, too.
	next := filepath.Join(filepath.Dir(path), "next")
	if err := os.WriteFile(next, []byte(token), 0o600); err != nil {
		test.Fatal(err)
	}
	if err := os.Rename(next, path); err != nil {
		test.Fatal(err)
	}
	return "Bearer " + token
}
