package millrace

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"time"

	"google.golang.org/grpc"
)

// Upper bound for the reply of a proxy.
const proxyReplyBytesMax = 8 << 10

var proxyURL = regexp.MustCompile(`^http://((?:[\w.-]+|\[[\da-fA-F:.]+\]):\d{1,5})/?$`)

// forwardProxy has what MILLRACE_PROXY and MILLRACE_IGNORE_PROXY say.
type forwardProxy struct {
	address   string // empty without MILLRACE_PROXY
	isIgnored bool
}

func proxyOfEnvironment() (forwardProxy, error) {
	proxy := forwardProxy{isIgnored: os.Getenv("MILLRACE_IGNORE_PROXY") != ""}
	named := os.Getenv("MILLRACE_PROXY")
	if proxy.isIgnored || named == "" {
		return proxy, nil
	}
	parts := proxyURL.FindStringSubmatch(named)
	if parts == nil {
		// The value may have a password.
		return proxy, errors.New("MILLRACE_PROXY: write http://HOST:PORT, without a login")
	}
	proxy.address = parts[1]
	return proxy, nil
}

// target returns gRPC's target for a server, and the options that it needs.
func (proxy forwardProxy) target(server string) (string, []grpc.DialOption) {
	if proxy.isIgnored {
		return "dns:///" + server, []grpc.DialOption{grpc.WithNoProxy()}
	}
	host, _, _ := net.SplitHostPort(server)
	if proxy.address == "" || host == "localhost" || host == "127.0.0.1" || host == "::1" {
		return "dns:///" + server, nil
	}
	// The proxy resolves the name.
	return "passthrough:///" + server, []grpc.DialOption{grpc.WithContextDialer(proxy.tunnel)}
}

// tunnel opens a connection to a server with HTTP's CONNECT.
func (proxy forwardProxy) tunnel(ctx context.Context, server string) (net.Conn, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", proxy.address)
	if err != nil {
		return nil, fmt.Errorf("proxy %s: %w", proxy.address, err)
	}
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	if err := askForTunnel(conn, server); err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("proxy %s: %w", proxy.address, err)
	}
	return conn, nil
}

func askForTunnel(conn net.Conn, server string) error {
	if _, err := fmt.Fprintf(conn, "CONNECT %s HTTP/1.1\r\nHost: %s\r\n\r\n", server, server); err != nil {
		return err
	}
	head := bufio.NewReader(bytewise{io.LimitReader(conn, proxyReplyBytesMax)})
	reply, err := http.ReadResponse(head, &http.Request{Method: http.MethodConnect})
	if err != nil {
		return err
	}
	if reply.StatusCode != http.StatusOK {
		return fmt.Errorf("no tunnel to %s: status %d", server, reply.StatusCode)
	}
	return nil
}

// bytewise reads one byte at a time, so that a buffer takes nothing that follows the reply of a proxy.
type bytewise struct{ from io.Reader }

func (reader bytewise) Read(into []byte) (int, error) {
	return reader.from.Read(into[:min(len(into), 1)])
}
