// Package millrace is the client for Millrace, a message broker for Kubernetes.
//
//	client, err := millrace.Dial("http://main:7070")
//	if err != nil { … }
//	defer client.Close()
//	_, err = client.Publish(ctx, "queue/billing", millrace.Message{Payload: body, Key: "customer-7"})
//
// A program needs only one client, which connects when it is first used. Addresses are `queue/NAME`,
// `topic/NAME`, and `queue/NAME/dead` for the dead letters of a queue. In another namespace than the
// client's, they are `queue/NAMESPACE/NAME` and so on.
package millrace

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/protobuf/proto"
)

const (
	// Upper bound for a reply: 4 MiB of messages, or one message of the largest size, and the overhead.
	replyBytesMax = 20 << 20
	streamWindow  = 4 << 20
	connWindow    = 16 << 20
	// grpc-go does not allow a shorter time.
	keepaliveTime    = 10 * time.Second
	keepaliveTimeout = 5 * time.Second
	connectTimeout   = 5 * time.Second
	reconnectMax     = 2 * time.Second
)

// Client publishes, consumes and reads messages. Several goroutines may use it at the same time.
type Client struct {
	servers    []string
	namespace  string
	tls        *certificates
	proxy      forwardProxy
	timeout    time.Duration
	log        *slog.Logger
	tracer     Tracer // nil without tracing
	ctx        context.Context
	cancel     context.CancelFunc
	token      tokenSource
	connection *connectionState // nil without OnConnection
	// The highest feature level that the cluster is known to have.
	level atomic.Uint32
	// For each connection, the result of its current probe.
	probes sync.Map
	// Time of the last reply on a stream, in nanoseconds of Unix time.
	heardAt atomic.Int64

	mu         sync.Mutex
	server     int
	conns      map[string]*pool
	publishers map[string]*Publisher
	busy       map[*Publisher]struct{} // with messages that have no answer, or errors that nobody has seen
	sessions   map[*session]struct{}
	requests   requests
	routing    routing
}

// Option is a setting of a client.
type Option func(*Client) error

// Namespace sets the namespace for addresses without one. The default is the environment variable
// MILLRACE_NAMESPACE, or `default`.
func Namespace(name string) Option {
	return func(client *Client) error {
		client.namespace = name
		return nil
	}
}

// Timeout sets how long a publish or call is retried while no server accepts it. The default is 60 s.
func Timeout(limit time.Duration) Option {
	return func(client *Client) error {
		client.timeout = limit
		return nil
	}
}

// NoDirect sends everything to the given server, which forwards it. By default, the client connects to the leader of
// each queue and topic, and uses the given server only if it cannot reach the leader.
func NoDirect() Option {
	return func(client *Client) error {
		client.routing.isDirect = false
		return nil
	}
}

// Logger sets the logger for lost connections, failed handlers, handlers that take minutes, and gaps in topics. The
// default is that of package slog.
func Logger(logger *slog.Logger) Option {
	return func(client *Client) error {
		client.log = logger
		return nil
	}
}

// Dial creates a client without connecting it. A server is `http://HOST:PORT`, or `https://HOST:PORT` with
// TLS; several servers are separated by commas. If server is empty, the environment variable
// MILLRACE_SERVER is used, or `http://127.0.0.1:7070`.
func Dial(server string, options ...Option) (*Client, error) {
	proxy, err := proxyOfEnvironment()
	if err != nil {
		return nil, err
	}
	client := &Client{
		proxy:      proxy,
		namespace:  fallback(os.Getenv("MILLRACE_NAMESPACE"), "default"),
		timeout:    time.Minute,
		token:      defaultToken,
		tls:        &certificates{shown: map[*shownConn]struct{}{}},
		log:        slog.Default(),
		conns:      map[string]*pool{},
		publishers: map[string]*Publisher{},
		busy:       map[*Publisher]struct{}{},
		sessions:   map[*session]struct{}{},
	}
	client.requests.client = client
	client.routing = routing{client: client, isDirect: true, streams: map[*streamTarget]struct{}{}}
	client.ctx, client.cancel = context.WithCancel(context.Background())
	server = fallback(server, fallback(os.Getenv("MILLRACE_SERVER"), "http://127.0.0.1:7070"))
	for one := range strings.SplitSeq(server, ",") {
		one = strings.TrimSpace(one)
		parsed, err := url.Parse(one)
		if err != nil || parsed.Hostname() == "" || parsed.Scheme != "http" && parsed.Scheme != "https" {
			return nil, fmt.Errorf("server %q: write http://HOST:PORT or https://HOST:PORT", one)
		}
		client.servers = append(client.servers, one)
	}
	for _, option := range options {
		if err := option(client); err != nil {
			return nil, err
		}
	}
	if client.connection != nil {
		go client.connection.report(client)
	}
	return client, nil
}

// Close waits for some seconds until the broker has answered all publishes and settlements. It releases
// messages that are not settled, and disconnects. The error names messages that were sent without a Flush and not
// stored.
func (client *Client) Close() error {
	client.mu.Lock()
	publishers, sessions := slices.Collect(maps.Keys(client.busy)), client.sessions
	client.publishers, client.sessions = nil, nil
	client.mu.Unlock()
	ctx, cancel := context.WithTimeout(client.ctx, closeTimeout)
	defer cancel()
	var waiting sync.WaitGroup
	for session := range sessions {
		waiting.Go(func() {
			session.close(ctx)
		})
	}
	var failed error
	for _, publisher := range publishers {
		if err := publisher.Flush(ctx); err != nil {
			failed = errors.Join(failed, fmt.Errorf("publishing to %s: %w", publisher.address, err))
		}
	}
	waiting.Wait()
	client.cancel()
	client.routing.close()
	client.mu.Lock()
	defer client.mu.Unlock()
	for _, conn := range client.conns {
		failed = errors.Join(failed, conn.Close())
	}
	client.conns = nil
	return failed
}

// setBusy notes whether Close has to wait for a publisher, or report its errors.
func (client *Client) setBusy(publisher *Publisher, isBusy bool) {
	client.mu.Lock()
	defer client.mu.Unlock()
	if isBusy {
		client.busy[publisher] = struct{}{}
	} else {
		delete(client.busy, publisher)
	}
}

// given returns the route for calls that have no leader: to the current one of the configured servers, or to the node
// that stands in for it while it is silent.
func (client *Client) given() (*route, error) {
	given, err := client.configured(client.currentServer())
	if err != nil {
		return nil, err
	}
	client.routing.mu.Lock()
	defer client.routing.mu.Unlock()
	if standIn := client.routing.direct(client.routing.standIn, given.server); standIn != nil {
		return standIn, nil
	}
	return given, nil
}

func (client *Client) currentServer() int {
	client.mu.Lock()
	defer client.mu.Unlock()
	return client.server
}

// configured returns the route to one of the servers that the program has named.
func (client *Client) configured(number int) (*route, error) {
	client.mu.Lock()
	defer client.mu.Unlock()
	if client.conns == nil {
		return nil, errClosed()
	}
	server := client.servers[number]
	conn := client.conns[server]
	if conn == nil {
		parsed, err := url.Parse(server)
		if err != nil {
			return nil, err
		}
		isSecure, port := parsed.Scheme == "https", "80"
		if isSecure {
			port = "443"
		}
		address := net.JoinHostPort(parsed.Hostname(), fallback(parsed.Port(), port))
		if conn, err = client.connect(address, isSecure, connectTimeout, reconnectMax); err != nil {
			return nil, err
		}
		client.conns[server] = conn
	}
	return &route{conn: conn, server: number}, nil
}

// connect creates a connection, which is opened when it is used.
func (client *Client) connect(address string, isSecure bool, timeout, again time.Duration) (*pool, error) {
	transport := insecure.NewCredentials()
	if isSecure {
		transport = client.tls.transport()
	}
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(transport),
		grpc.WithPerRPCCredentials(client.token),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(replyBytesMax)),
		grpc.WithInitialWindowSize(streamWindow),
		grpc.WithInitialConnWindowSize(connWindow),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepaliveTime, Timeout: keepaliveTimeout}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: delayMin, Multiplier: 2, Jitter: 0.2, MaxDelay: again},
			MinConnectTimeout: timeout,
		}),
	}
	target, forProxy := client.proxy.target(address)
	options = append(options, forProxy...)
	return newPool(func() (*grpc.ClientConn, error) { return grpc.NewClient(target, options...) })
}

// nextServer replaces a given server that has failed. Several calls may notice the same failure.
func (client *Client) nextServer(failed int) {
	client.mu.Lock()
	defer client.mu.Unlock()
	if client.server == failed {
		client.server = (failed + 1) % len(client.servers)
	}
}

// call calls a method and returns its reply. After a transient error, it tries the next server.
func (client *Client) call(ctx context.Context, method string, request, reply proto.Message) error {
	return client.callObserved(ctx, client.given, method, request, reply, func(error) {})
}

// callObserved is call on the routes that `choose` gives, and passes the error of each failed attempt to
// `failed`.
func (client *Client) callObserved(
	ctx context.Context, choose func() (*route, error), method string, request, reply proto.Message, failed func(error),
) error {
	ctx, cancel := context.WithTimeout(ctx, client.timeout)
	defer cancel()
	var delays delays
	for {
		route, err := choose()
		if err == nil {
			err = client.invoke(ctx, route, method, request, reply)
		}
		if err == nil {
			client.succeeded(route)
			return nil
		}
		client.failed(route, err)
		failed(err)
		if !isTransient(err) {
			return err
		}
		if !client.pause(ctx, route, delays.delay(retryAfter(err))) {
			return err
		}
	}
}

// invoke makes one attempt. It gives up if the server is silent, or another node has become the leader.
func (client *Client) invoke(ctx context.Context, route *route, method string, request, reply proto.Message) error {
	attempt, cancel := context.WithCancel(route.addressed(ctx))
	defer cancel()
	defer client.watch(route, func() bool { return true }, cancel).stop()
	defer client.routing.watchLeader(route, func() { time.AfterFunc(silenceMax, cancel) })()
	err := route.conn.Invoke(attempt, "/millrace.v1."+method, request, reply)
	if ctx.Err() != nil {
		return fromStatus(err)
	}
	return endOfCall(err)
}

// address adds the namespace to an address without one.
func (client *Client) address(short, kind string) (string, error) {
	parts := strings.Split(short, "/")
	forms := kind + "/NAME or " + kind + "/NAMESPACE/NAME"
	if kind == "" {
		forms, kind = "queue/NAME or topic/NAME", parts[0]
	}
	wrong := &Error{Reason: "INVALID_ARGUMENT", Message: fmt.Sprintf("%q is not an address: write %s", short, forms)}
	names := parts[1:]
	if parts[0] != kind || kind != "queue" && kind != "topic" {
		return "", wrong
	}
	isDead := kind == "queue" && len(names) > 1 && names[len(names)-1] == "dead"
	if isDead {
		names = names[:len(names)-1]
	}
	if len(names) == 1 {
		names = []string{client.namespace, names[0]}
	}
	if len(names) != 2 || names[0] == "" || names[1] == "" {
		return "", wrong
	}
	whole := kind + "/" + names[0] + "/" + names[1]
	if isDead {
		whole += "/dead"
	}
	return whole, nil
}

func fallback(value, otherwise string) string {
	if value == "" {
		return otherwise
	}
	return value
}
