package millrace

import (
	"time"

	"millrace.dev/client/internal/pb"
)

const (
	// locatedMax limits the queues and topics whose shards are remembered. At the limit, all are looked up again.
	locatedMax = 10_000
	// A node that cannot be reached is avoided for this time, which doubles with each further failure.
	avoidMin = time.Second
	avoidMax = time.Minute
	// A node that refuses this many calls in a row is avoided, too.
	refusalsMax = 3
)

// clusterView is what the client knows of its cluster: the nodes, the leader of each shard, and the shards of
// queues and topics.
type clusterView struct {
	cluster string // id of the cluster of the given server; empty while it is not known
	node    string // id of the node behind the given server with this number
	server  int
	nodes   map[string]*node
	leaders map[uint32]string
	told    [2]map[uint32]string // the leaders as each of the two watched nodes reported them last
	shards  map[string][]uint32  // one for a queue, one for each partition of a topic
}

// node is a broker of the cluster, at the address that it has for clients.
type node struct {
	address    string
	conn       *pool // nil until it is needed
	avoidUntil time.Time
	avoidNext  time.Duration
	refusals   int // since its last answer
	wasReached bool
}

// Indexes of clusterView.told.
const (
	toldByGiven = iota
	toldByOther
)

// update replaces the view by the report of a node. It returns the connections to nodes that have another address
// now, or none.
func (view *clusterView) update(source, server int, state *pb.RoutingState) []*pool {
	if source == toldByGiven {
		view.cluster, view.node, view.server = state.GetClusterId(), state.GetNodeId(), server
	} else if state.GetClusterId() != view.cluster {
		// A node of another cluster has taken over the address.
		return nil
	}
	old := view.nodes
	view.nodes = map[string]*node{}
	for _, told := range state.GetNodes() {
		known := old[told.GetNodeId()]
		if known == nil || known.address != told.GetClientAddress() {
			known = &node{address: told.GetClientAddress()}
		} else {
			delete(old, told.GetNodeId())
		}
		view.nodes[told.GetNodeId()] = known
	}
	leaders := map[uint32]string{}
	for _, leader := range state.GetLeaders() {
		leaders[leader.GetShard()] = leader.GetNodeId()
	}
	view.mergeLeaders(source, leaders)
	var unused []*pool
	for _, gone := range old {
		if gone.conn != nil {
			unused = append(unused, gone.conn)
		}
	}
	return unused
}

// mergeLeaders takes over what has changed in the report of a node, whichever node reports a change first. What has
// not changed is ignored, because that node may be behind.
func (view *clusterView) mergeLeaders(source int, leaders map[uint32]string) {
	old, other := view.told[source], view.told[1-source]
	view.told[source] = leaders
	if view.leaders == nil {
		view.leaders = map[uint32]string{}
	}
	for shard, was := range old {
		if _, isLed := leaders[shard]; isLed || view.leaders[shard] != was {
			continue
		}
		// The shard has lost its leader. The other node may already know the next one.
		delete(view.leaders, shard)
		if next, isKnown := other[shard]; isKnown && next != was {
			view.leaders[shard] = next
		}
	}
	for shard, leader := range leaders {
		if view.leaders[shard] == "" || old[shard] != leader {
			view.leaders[shard] = leader
		}
	}
}

// hasOthers reports whether the cluster has more nodes than the one behind the given server.
func (view *clusterView) hasOthers() bool {
	for id := range view.nodes {
		if id != view.node {
			return true
		}
	}
	return false
}

// others returns the ids of the nodes that are not behind the given server and not avoided.
func (view *clusterView) others(now time.Time) []string {
	var ids []string
	for id, node := range view.nodes {
		if id != view.node && !now.Before(node.avoidUntil) {
			ids = append(ids, id)
		}
	}
	return ids
}

// leaderElsewhere returns the id of the leader of a shard. It is empty if the leader is not known, is avoided, or is
// the node behind the given server that is used.
func (view *clusterView) leaderElsewhere(shard uint32, server int, now time.Time) string {
	leader := view.leaders[shard]
	node := view.nodes[leader]
	if node == nil || leader == view.node && server == view.server || now.Before(node.avoidUntil) {
		return ""
	}
	return leader
}

// shard returns the shard of a queue or of a partition of a topic, if it is remembered.
func (view *clusterView) shard(address string, partition uint32) (uint32, bool) {
	shards := view.shards[address]
	if uint64(partition) >= uint64(len(shards)) {
		return 0, false
	}
	return shards[partition], true
}

func (view *clusterView) remember(address string, shards []uint32) {
	if view.shards == nil || len(view.shards) >= locatedMax {
		view.shards = map[string][]uint32{}
	}
	view.shards[address] = shards
}

// failed notes that a node could not be reached, or has refused a call for now. The first refusals are normal while
// the leader changes. More of them mean that its address leads elsewhere.
func (view *clusterView) failed(node *node, isUnreachable bool, now time.Time) {
	if node.refusals++; isUnreachable || node.refusals >= refusalsMax {
		wait := max(node.avoidNext, avoidMin)
		node.avoidUntil, node.avoidNext, node.refusals = now.Add(wait), min(wait*2, avoidMax), 0
	}
}

// reached notes that a node has answered.
func (view *clusterView) reached(id string) {
	if node := view.nodes[id]; node != nil {
		node.avoidUntil, node.avoidNext, node.refusals, node.wasReached = time.Time{}, 0, 0, true
	}
}
