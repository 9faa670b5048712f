package millrace

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"

	"google.golang.org/grpc/credentials"
)

// TLSAuthorities sets the certificate authorities, in PEM, that are trusted for `https://` servers. By
// default, those of this machine are trusted.
func TLSAuthorities(pem []byte) Option {
	return func(client *Client) error {
		client.tls.roots = x509.NewCertPool()
		if !client.tls.roots.AppendCertsFromPEM(pem) {
			return errors.New("TLSAuthorities: no certificate in PEM")
		}
		return nil
	}
}

// TLSAuthoritiesFile is like TLSAuthorities, with a file that is read again for each connection.
func TLSAuthoritiesFile(path string) Option {
	return func(client *Client) error {
		client.tls.rootsFile = path
		return client.tls.readRoots()
	}
}

// TLSIdentity names two files in PEM, a certificate and its key, by which the client proves who it is. They are read
// again for each connection.
func TLSIdentity(certificateFile, keyFile string) Option {
	return func(client *Client) error {
		for _, server := range client.servers {
			if !strings.HasPrefix(server, "https:") {
				return errors.New("TLSIdentity needs a server with https://")
			}
		}
		client.tls.certificateFile, client.tls.keyFile = certificateFile, keyFile
		return client.tls.readIdentity()
	}
}

// certificates has what the files of a client held when they could last be read.
type certificates struct {
	rootsFile, certificateFile, keyFile string

	mu       sync.Mutex
	roots    *x509.CertPool
	identity []tls.Certificate
	shown    map[*shownConn]struct{}
}

// shownConn is an open connection on which the client has shown a certificate.
type shownConn struct {
	net.Conn
	owner       *certificates
	certificate []byte
}

func (conn *shownConn) Close() error {
	conn.owner.mu.Lock()
	delete(conn.owner.shown, conn)
	conn.owner.mu.Unlock()
	return conn.Conn.Close()
}

func (own *certificates) readRoots() error {
	pem, err := os.ReadFile(own.rootsFile)
	if err != nil {
		return fmt.Errorf("TLSAuthoritiesFile: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return fmt.Errorf("TLSAuthoritiesFile: %s has no certificate in PEM", own.rootsFile)
	}
	own.roots = roots
	return nil
}

func (own *certificates) readIdentity() error {
	pair, err := tls.LoadX509KeyPair(own.certificateFile, own.keyFile)
	if err != nil {
		return fmt.Errorf("TLSIdentity: %w", err)
	}
	own.identity = []tls.Certificate{pair}
	return nil
}

// config returns the settings for a new connection. While files are being replaced, the last good ones stay.
func (own *certificates) config() *tls.Config {
	own.mu.Lock()
	defer own.mu.Unlock()
	if own.rootsFile != "" {
		_ = own.readRoots()
	}
	if own.certificateFile != "" {
		_ = own.readIdentity()
	}
	return &tls.Config{RootCAs: own.roots, Certificates: own.identity, MinVersion: tls.VersionTLS12}
}

// closeOutdated closes the connections with another certificate than the files have now. gRPC then opens new ones.
func (own *certificates) closeOutdated() {
	identity := own.config().Certificates
	own.mu.Lock()
	defer own.mu.Unlock()
	for conn := range own.shown {
		if !bytes.Equal(conn.certificate, identity[0].Certificate[0]) {
			_ = conn.Conn.Close()
		}
	}
}

func (own *certificates) transport() credentials.TransportCredentials {
	return renewing{credentials.NewTLS(own.config()), own}
}

// renewing reads the files for each handshake.
type renewing struct {
	credentials.TransportCredentials
	own *certificates
}

func (transport renewing) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	own := transport.own
	config := own.config()
	conn, info, err := credentials.NewTLS(config).ClientHandshake(ctx, authority, raw)
	if err != nil || len(config.Certificates) == 0 {
		return conn, info, err
	}
	shown := &shownConn{Conn: conn, owner: own, certificate: config.Certificates[0].Certificate[0]}
	own.mu.Lock()
	defer own.mu.Unlock()
	own.shown[shown] = struct{}{}
	return shown, info, nil
}

func (transport renewing) Clone() credentials.TransportCredentials { return transport }
