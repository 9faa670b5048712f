package millrace

import (
	"context"
	"errors"
	"sync"
	"time"

	"millrace.dev/client/internal/pb"
)

const (
	// A server is probed after two ticks in which it owes a reply and sends none.
	watchdogTick = 250 * time.Millisecond
	probeTimeout = time.Second
	// For this long, a refusal is no reason to leave a broker that replaces a silent one, which might be next in turn.
	replacementStays = 30 * time.Second
)

// watchdog tells a call when its server is frozen or cut off, long before the keepalive would. A nil watchdog does
// nothing.
type watchdog struct {
	client    *Client
	route     route
	isWaiting func() bool // whether the call needs a reply even though the server has answered a probe
	silent    func()

	mu        sync.Mutex
	timer     *time.Timer // nil while the server owes nothing
	isAsked   bool
	ticks     int // since the last reply
	isStopped bool
}

// watch returns the watchdog of a call. A call to a leader needs none, because it ends when another node leads.
func (client *Client) watch(route *route, isWaiting func() bool, silent func()) *watchdog {
	if route.isLeader {
		return nil
	}
	dog := &watchdog{client: client, route: *route, isWaiting: isWaiting, silent: silent}
	dog.expect()
	return dog
}

// expect notes that the client has sent something.
func (dog *watchdog) expect() {
	dog.update(func() {
		if dog.isAsked = true; dog.timer == nil {
			dog.ticks, dog.timer = 0, time.AfterFunc(watchdogTick, dog.tick)
		}
	})
}

func (dog *watchdog) heard() { dog.update(func() { dog.isAsked, dog.ticks = false, 0 }) }

func (dog *watchdog) stop() {
	dog.update(func() {
		if dog.isStopped = true; dog.timer != nil {
			dog.timer.Stop()
		}
	})
}

func (dog *watchdog) update(change func()) {
	if dog == nil {
		return
	}
	dog.mu.Lock()
	defer dog.mu.Unlock()
	if !dog.isStopped {
		change()
	}
}

func (dog *watchdog) tick() {
	isWaiting, isDue := dog.isWaiting(), false
	dog.update(func() {
		switch dog.ticks++; {
		case !dog.isAsked && !isWaiting:
			dog.timer = nil
		case dog.ticks < 2:
			dog.timer.Reset(watchdogTick)
		default:
			isDue, dog.isAsked = true, false
		}
	})
	if !isDue {
		return
	}
	isSilent := dog.client.isSilent(&dog.route)
	dog.update(func() {
		// A reply during the probe counts more than the probe.
		if dog.isStopped = isSilent && dog.ticks > 0; dog.isStopped {
			dog.silent()
			return
		}
		dog.ticks = 0
		dog.timer.Reset(watchdogTick)
	})
}

// isSilent reports whether a server fails a probe that another broker answers. That broker then replaces the server,
// if it is the given one. Calls on the same connection share a probe.
func (client *Client) isSilent(suspect *route) bool {
	conn := suspect.conn
	verdict, _ := client.probes.LoadOrStore(conn, sync.OnceValue(func() bool {
		defer time.AfterFunc(watchdogTick, func() { client.probes.Delete(conn) })
		others := client.routesBesides(conn)
		if len(others) == 0 || !isUnanswered(client.probe(suspect)) {
			return false
		}
		other := client.firstToAnswer(others)
		if given, err := client.given(); other != nil && err == nil && given.conn == conn {
			client.replaceGiven(other)
		}
		return other != nil
	}))
	return verdict.(func() bool)()
}

func (client *Client) probe(route *route) error {
	ctx, cancel := context.WithTimeout(route.addressed(client.ctx), probeTimeout)
	defer cancel()
	return endOfCall(route.conn.Invoke(ctx, "/millrace.v1.Routing/Metadata", &pb.RoutingRequest{}, &pb.RoutingState{}))
}

func isUnanswered(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || hasReason(err, ConnectionLost)
}

// firstToAnswer probes servers at the same time. It returns nil if all fail.
func (client *Client) firstToAnswer(routes []*route) *route {
	answers := make(chan *route, len(routes))
	for _, route := range routes {
		go func() {
			if client.probe(route) != nil {
				route = nil
			}
			answers <- route
		}()
	}
	for range routes {
		if route := <-answers; route != nil {
			return route
		}
	}
	return nil
}

// routesBesides returns the routes to all configured servers and known nodes, except that over one connection.
func (client *Client) routesBesides(conn *pool) []*route {
	var routes []*route
	for server := range client.servers {
		if route, err := client.configured(server); err == nil && route.conn != conn {
			routes = append(routes, route)
		}
	}
	routing := &client.routing
	routing.mu.Lock()
	defer routing.mu.Unlock()
	for _, id := range routing.view.others(time.Now()) {
		if route := routing.direct(id, routing.view.server); route != nil && route.conn != conn {
			routes = append(routes, route)
		}
	}
	return routes
}

func (client *Client) replaceGiven(other *route) {
	client.routing.mu.Lock()
	defer client.routing.mu.Unlock()
	client.routing.replacedAt = time.Now()
	if client.routing.standIn = other.node; other.node == "" {
		client.mu.Lock()
		defer client.mu.Unlock()
		client.server = other.server
	}
}
