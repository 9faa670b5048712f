package millrace

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"millrace.dev/client/internal/pb"
)

const (
	// learnWithin limits how long the first stream waits for the names of the leaders.
	learnWithin = time.Second
	// Time limit for a connection to a node: short, because the given server can forward the call.
	directConnectTimeout = time.Second
	directReconnectMax   = 10 * time.Second
	// A server without the calls for routing is asked again after this time. It may have been upgraded.
	unimplementedAgain = 5 * time.Minute
	// Time until another node is watched, after the last one could not be reached.
	otherAgain    = 2 * time.Second
	otherAgainMax = time.Minute
)

// routing knows the leaders of the cluster, so that streams go to them directly. Calls go to the given server
// whenever the leader is not known or cannot be reached. The given server forwards them.
type routing struct {
	client   *Client
	isDirect bool

	mu         sync.Mutex
	learned    chan struct{} // closed after the first report, or the first failure; nil before the first stream
	changed    chan struct{} // closed and replaced after each report
	view       clusterView
	streams    map[*streamTarget]struct{}
	standIn    string    // id of the node that replaces the configured server while that is silent
	replacedAt time.Time // when a silent server was last replaced
	other      string    // id of the second node that is watched
	skip       func()    // ends watching it
	isLost     bool      // whether the loss of a connection was logged, and no server has answered since
	hasNoted   bool      // whether it was logged that a node cannot be reached at its own address
}

// route is a connection, and why it was chosen.
type route struct {
	conn   *pool
	server int    // number of the given server
	node   string // id of the node, if this is its own address; otherwise empty
	to     string // names this node in calls, because another one may have taken over its address
	target *streamTarget
	// Whether the server is known to lead the shard of the target.
	isLeader bool
}

// streamTarget is the shard of a stream, and the node that led the shard when the route was chosen.
type streamTarget struct {
	shard  uint32
	leader string
	moved  func() // called when another node leads the shard
}

// addressed names the route's node in the calls of a context.
func (route *route) addressed(ctx context.Context) context.Context {
	if route.to == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "millrace-to", route.to)
}

// open begins a call in which both sides send messages. The caller ends the context after the call.
func (route *route) open(ctx context.Context, method string) (grpc.ClientStream, error) {
	ctx = route.addressed(ctx)
	both := &grpc.StreamDesc{StreamName: method, ClientStreams: true, ServerStreams: true}
	conn, err := route.conn.take(ctx)
	if err != nil {
		return nil, err
	}
	return conn.NewStream(ctx, both, "/millrace.v1."+method)
}

// routeTo returns the route to the leader of a queue or of a partition of a topic.
func (client *Client) routeTo(ctx context.Context, address string, partition uint32) (*route, error) {
	given, err := client.given()
	if err != nil || !client.routing.isDirect {
		return given, err
	}
	routing := &client.routing
	routing.learn(ctx)
	shard, isKnown := routing.locate(ctx, address, partition)
	if !isKnown {
		return given, nil
	}
	routing.mu.Lock()
	defer routing.mu.Unlock()
	given.target = &streamTarget{shard: shard, leader: routing.view.leaders[shard]}
	if leader := routing.view.leaderElsewhere(shard, given.server, time.Now()); leader != "" {
		if direct := routing.direct(leader, given.server); direct != nil {
			direct.target, direct.isLeader = given.target, true
			return direct, nil
		}
	}
	view := &routing.view
	given.isLeader = given.node == "" && given.server == view.server && given.target.leader == view.node
	return given, nil
}

// direct returns the route to a node at its own address, or nil.
func (routing *routing) direct(id string, server int) *route {
	node := routing.view.nodes[id]
	if node == nil || routing.client.ctx.Err() != nil {
		return nil
	}
	if node.conn == nil {
		given, err := url.Parse(routing.client.servers[server])
		if err != nil {
			return nil
		}
		node.conn, err = routing.client.connect(node.address, given.Scheme == "https", directConnectTimeout, directReconnectMax)
		if err != nil {
			return nil
		}
	}
	return &route{conn: node.conn, server: server, node: id, to: id + "@" + escape(routing.view.cluster)}
}

// escape writes the id of a cluster as brokers write it in headers, which have only printable ASCII.
func escape(id string) string {
	var escaped strings.Builder
	for _, letter := range id {
		switch {
		case letter == '\t':
			escaped.WriteString(`\t`)
		case letter == '\r':
			escaped.WriteString(`\r`)
		case letter == '\n':
			escaped.WriteString(`\n`)
		case strings.ContainsRune(`'"\`, letter):
			escaped.WriteString(`\` + string(letter))
		case letter >= ' ' && letter <= '~':
			escaped.WriteRune(letter)
		default:
			fmt.Fprintf(&escaped, `\u{%x}`, letter)
		}
	}
	return escaped.String()
}

// learn starts to watch the cluster, and waits briefly for the first report.
func (routing *routing) learn(ctx context.Context) {
	routing.mu.Lock()
	if routing.learned == nil {
		routing.learned, routing.changed = make(chan struct{}), make(chan struct{})
		go routing.watchGiven(sync.OnceFunc(func() { close(routing.learned) }))
		go routing.watchOther()
	}
	learned := routing.learned
	routing.mu.Unlock()
	select {
	case <-learned:
		return
	default:
	}
	select {
	case <-learned:
	case <-time.After(learnWithin):
	case <-ctx.Done():
	}
}

// locate returns the shard of a queue or of a partition, unless the cluster has only one node.
func (routing *routing) locate(ctx context.Context, address string, partition uint32) (uint32, bool) {
	routing.mu.Lock()
	shard, isKnown := routing.view.shard(address, partition)
	hasOthers := routing.view.hasOthers()
	routing.mu.Unlock()
	if isKnown || !hasOthers {
		return shard, isKnown && hasOthers
	}
	given, err := routing.client.given()
	if err != nil {
		return 0, false
	}
	ctx, cancel := context.WithTimeout(ctx, learnWithin)
	defer cancel()
	located := &pb.LocateResponse{}
	request := &pb.LocateRequest{Addresses: []string{address}}
	err = given.conn.Invoke(given.addressed(ctx), "/millrace.v1.Routing/Locate", request, located)
	if err != nil || len(located.GetLocated()) != 1 {
		return 0, false
	}
	routing.mu.Lock()
	defer routing.mu.Unlock()
	routing.view.remember(address, located.GetLocated()[0].GetShards())
	return routing.view.shard(address, partition)
}

// watchGiven follows the reports of the given server until the client is closed.
func (routing *routing) watchGiven(learned func()) {
	defer learned()
	var delays delays
	for {
		given, err := routing.client.configured(routing.client.currentServer())
		if err != nil {
			return
		}
		err = routing.follow(routing.client.ctx, given, toldByGiven, func() {
			delays.reset()
			learned()
		})
		learned()
		routing.client.failed(given, err)
		pause := retryAfter(err)
		if isUnimplemented(err) {
			pause = unimplementedAgain
		}
		if !delays.wait(routing.client.ctx, pause) {
			return
		}
	}
}

// watchOther follows the reports of a second node, which knows the next leader if the given server stands still or
// is cut off from the others.
func (routing *routing) watchOther() {
	pause := otherAgain
	for {
		ctx, cancel := context.WithCancel(routing.client.ctx)
		routing.mu.Lock()
		changed := routing.changed
		var other *route
		// A random choice, so that not all clients watch the same node.
		if ids := routing.view.others(time.Now()); len(ids) > 0 {
			other = routing.direct(ids[rand.N(len(ids))], routing.view.server)
		}
		if other != nil {
			routing.other, routing.skip = other.node, cancel
		}
		routing.mu.Unlock()
		if other != nil {
			err := routing.follow(ctx, other, toldByOther, func() { pause = otherAgain })
			if ctx.Err() == nil {
				routing.client.failed(other, err)
				pause = min(pause*2, otherAgainMax)
			}
			changed = nil
		}
		cancel()
		select {
		case <-changed:
		case <-time.After(pause):
		case <-routing.client.ctx.Done():
			return
		}
	}
}

// follow takes over the reports of a server until they end. It calls `heard` after each one.
func (routing *routing) follow(ctx context.Context, route *route, source int, heard func()) error {
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	opening := time.AfterFunc(openTimeout, cancel)
	defer opening.Stop()
	call, err := route.open(inner, "Routing/WatchMetadata")
	if err != nil {
		return fromStatus(err)
	}
	// If the server has ended the call, RecvMsg tells why.
	_ = call.SendMsg(&pb.RoutingRequest{})
	_ = call.CloseSend()
	for {
		state := &pb.RoutingState{}
		if err := call.RecvMsg(state); err != nil {
			if inner.Err() != nil && ctx.Err() == nil {
				return errNoAnswer()
			}
			return fromStatus(err)
		}
		opening.Stop()
		routing.client.succeeded(route)
		routing.update(source, route.server, state)
		heard()
	}
}

func (routing *routing) update(source, server int, state *pb.RoutingState) {
	routing.client.noteLevel(state.GetFeatureLevel())
	var moved []func()
	routing.mu.Lock()
	unused := routing.view.update(source, server, state)
	if source == toldByGiven && routing.skip != nil && routing.other == state.GetNodeId() {
		routing.skip()
	}
	for target := range routing.streams {
		switch leader := routing.view.leaders[target.shard]; {
		case leader == "" || leader == target.leader:
		case target.leader == "":
			target.leader = leader
		default:
			moved = append(moved, target.moved)
			delete(routing.streams, target)
		}
	}
	close(routing.changed)
	routing.changed = make(chan struct{})
	routing.mu.Unlock()
	for _, tell := range moved {
		tell()
	}
	for _, conn := range unused {
		_ = conn.Close() // fails only if it is closed already
	}
}

// watchLeader calls `moved` once when another node than that of the route leads its shard. The result ends that.
func (routing *routing) watchLeader(route *route, moved func()) func() {
	if route.target == nil {
		return func() {}
	}
	routing.mu.Lock()
	defer routing.mu.Unlock()
	target := route.target
	target.moved = moved
	routing.streams[target] = struct{}{}
	return func() {
		routing.mu.Lock()
		defer routing.mu.Unlock()
		delete(routing.streams, target)
	}
}

// leaderChange returns a channel that is closed when the leaders may have changed, and whether another node than that
// of the route leads its shard already.
func (routing *routing) leaderChange(route *route) (<-chan struct{}, bool) {
	if route == nil || route.target == nil {
		return nil, false
	}
	routing.mu.Lock()
	defer routing.mu.Unlock()
	leader := routing.view.leaders[route.target.shard]
	return routing.changed, leader != "" && leader != route.target.leader
}

// pause waits before the next attempt, but no longer once another node leads. It returns false if the context ends.
func (client *Client) pause(ctx context.Context, route *route, delay time.Duration) bool {
	timer := time.NewTimer(delay)
	defer timer.Stop()
	for {
		changed, isOver := client.routing.leaderChange(route)
		if isOver {
			return ctx.Err() == nil
		}
		select {
		case <-changed:
		case <-timer.C:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// close closes the connections to nodes. The client's context has ended, so that no others are made.
func (routing *routing) close() {
	routing.mu.Lock()
	defer routing.mu.Unlock()
	for _, node := range routing.view.nodes {
		if node.conn != nil {
			_ = node.conn.Close() // fails only if it is closed already
		}
	}
}

// succeeded notes that a server has answered.
func (client *Client) succeeded(route *route) {
	routing := &client.routing
	routing.mu.Lock()
	defer routing.mu.Unlock()
	routing.isLost = false
	routing.view.reached(route.node)
	if route.node == "" {
		routing.standIn = ""
	}
	client.connection.note(true)
}

// failed notes the error of a call or stream, so that the next one takes another route if that can help.
func (client *Client) failed(route *route, err error) {
	if errors.Is(err, &Error{Reason: credentialExpired}) {
		client.tls.closeOutdated()
	}
	routing := &client.routing
	routing.mu.Lock()
	defer routing.mu.Unlock()
	var refusal *Error
	if errors.As(err, &refusal) && strings.HasPrefix(refusal.Reason, "NO_SUCH_") {
		routing.view.shards = nil
	}
	if route == nil || !isTransient(err) || refusal.Reason == credentialExpired || client.ctx.Err() != nil {
		return
	}
	isUnreachable := refusal.Reason == ConnectionLost
	if isUnreachable {
		client.connection.note(false)
	}
	isGiven := !route.isLeader && (route.node == "" || route.node == routing.standIn)
	if isGiven && !isUnreachable && refusal.Reason != "DRAINING" && time.Since(routing.replacedAt) < replacementStays {
		return
	}
	if route.node == routing.standIn && (isGiven || isUnreachable) {
		routing.standIn = ""
	}
	node := routing.view.nodes[route.node]
	switch {
	case route.node == "":
		client.nextServer(route.server)
	case node == nil:
	case isUnreachable && !node.wasReached && !routing.hasNoted:
		routing.hasNoted = true
		client.log.Info("a broker cannot be reached at its own address, so the given server forwards what is meant for it",
			"address", node.address, "error", refusal.Message)
		fallthrough
	default:
		routing.view.failed(node, isUnreachable, time.Now())
	}
	isNews := isUnreachable && (route.node == "" || node != nil && node.wasReached)
	if isNews && !routing.isLost {
		routing.isLost = true
		client.log.Info("connecting again", "error", err)
	}
}
