package millrace

import (
	"context"
	"sync"

	"google.golang.org/grpc"
)

// streamsMax limits the streams of one connection. A broker allows 1000 calls; the rest is for unary ones.
const streamsMax = 900

// pool is the connection to a server, and further ones for the streams that do not fit into it.
type pool struct {
	*grpc.ClientConn
	dial func() (*grpc.ClientConn, error)

	mu      sync.Mutex
	streams map[*grpc.ClientConn]int // nil after Close
}

func newPool(dial func() (*grpc.ClientConn, error)) (*pool, error) {
	first, err := dial()
	if err != nil {
		return nil, err
	}
	return &pool{ClientConn: first, dial: dial, streams: map[*grpc.ClientConn]int{first: 0}}, nil
}

// take returns a connection for a stream, which counts until its context ends.
func (pool *pool) take(ctx context.Context) (*grpc.ClientConn, error) {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	if pool.streams == nil {
		// The stream fails like any other call on the closed connection.
		return pool.ClientConn, nil
	}
	conn := pool.ClientConn
	for other, streams := range pool.streams {
		if pool.streams[conn] >= streamsMax && streams < streamsMax {
			conn = other
		}
	}
	if pool.streams[conn] >= streamsMax {
		var err error
		if conn, err = pool.dial(); err != nil {
			return nil, err
		}
	}
	pool.streams[conn]++
	context.AfterFunc(ctx, func() { pool.release(conn) })
	return conn, nil
}

func (pool *pool) release(conn *grpc.ClientConn) {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	if pool.streams == nil {
		return
	}
	if pool.streams[conn]--; pool.streams[conn] == 0 && conn != pool.ClientConn {
		delete(pool.streams, conn)
		_ = conn.Close() // fails only if it is closed already
	}
}

// Close closes all connections.
func (pool *pool) Close() error {
	pool.mu.Lock()
	conns := pool.streams
	pool.streams = nil
	pool.mu.Unlock()
	for conn := range conns {
		if conn != pool.ClientConn {
			_ = conn.Close() // fails only if it is closed already
		}
	}
	return pool.ClientConn.Close()
}
