package millrace

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/connectivity"
)

// Health is the state of a client, for readiness probes and metrics. A liveness probe that uses it would restart
// all services while the broker is unavailable.
type Health struct {
	Connected bool          // whether there is a connection to a broker now
	HeardAt   time.Time     // of the last reply on a stream; zero if there never was one
	InHand    int           // number of messages that the program has taken and not settled
	Oldest    time.Duration // since the oldest of these messages arrived; 0 without any
}

// Health returns the state of the client, without waiting for a broker. A client without a connection starts to
// open one.
func (client *Client) Health() Health {
	health := Health{Connected: client.isConnected()}
	if heard := client.heardAt.Load(); heard != 0 {
		health.HeardAt = time.Unix(0, heard)
	}
	client.mu.Lock()
	sessions := slices.Collect(maps.Keys(client.sessions))
	client.mu.Unlock()
	for _, session := range sessions {
		session.mu.Lock()
		for _, delivery := range session.held {
			if delivery.begun && !delivery.settled {
				health.InHand++
				health.Oldest = max(health.Oldest, time.Since(delivery.since))
			}
		}
		session.mu.Unlock()
	}
	return health
}

// isConnected reports whether a connection is open. If none is, it starts to connect to the given server.
func (client *Client) isConnected() bool {
	given, err := client.given()
	if err != nil {
		return false
	}
	client.mu.Lock()
	conns := slices.Collect(maps.Values(client.conns))
	client.mu.Unlock()
	client.routing.mu.Lock()
	for _, node := range client.routing.view.nodes {
		if node.conn != nil {
			conns = append(conns, node.conn)
		}
	}
	client.routing.mu.Unlock()
	if slices.ContainsFunc(conns, func(conn *pool) bool { return conn.GetState() == connectivity.Ready }) {
		return true
	}
	if given.conn.GetState() == connectivity.TransientFailure {
		client.nextServer(given.server)
	}
	given.conn.Connect()
	return false
}

// OnConnection calls a function with true when a broker answers, and with false when calls fail and no broker answers.
// It is called only for changes, one after the other, in a goroutine of its own.
func OnConnection(changed func(isConnected bool)) Option {
	return func(client *Client) error {
		client.connection = &connectionState{changed: changed, noted: newSignal()}
		return nil
	}
}

// connectionState tells the program whether any broker answers.
type connectionState struct {
	changed    func(bool)
	noted      signal
	isAnswered atomic.Bool // whether the last call has reached its server
}

func (state *connectionState) note(isAnswered bool) {
	if state != nil {
		state.isAnswered.Store(isAnswered)
		state.noted.set()
	}
}

func (state *connectionState) report(client *Client) {
	for isKnown, wasConnected := false, false; client.ctx.Err() == nil; {
		select {
		case <-state.noted:
		case <-client.ctx.Done():
		}
		// The loss of one broker is no loss of the cluster.
		isConnected := state.isAnswered.Load() || client.firstToAnswer(client.routesBesides(nil)) != nil ||
			state.isAnswered.Load()
		if client.ctx.Err() == nil && (!isKnown || isConnected != wasConnected) {
			isKnown, wasConnected = true, isConnected
			state.changed(isConnected)
		}
	}
}
