package millrace

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"math/rand/v2"
	"os"
	"strings"
	"time"
)

// Token file in pods that mount a token for Millrace.
const tokenPath = "/var/run/secrets/millrace.dev/token"

// renewalMin is the shortest time after which a stream is replaced because of its token. A token that should have been
// renewed already is shown until it is refused.
var renewalMin = 10 * time.Second

// Token sets a function that returns the client's current token. It is called for each call to a broker, from several
// goroutines, and must not block. The default is the file in MILLRACE_TOKEN_FILE, or the one that a pod mounts.
func Token(current func() (string, error)) Option {
	return func(client *Client) error {
		client.token = current
		return nil
	}
}

// TokenFile takes the client's token from a file, which is read for each call.
func TokenFile(path string) Option {
	return Token(func() (string, error) { return readToken(path) })
}

// tokenSource returns the token that proves who the client is, or an empty string if it has none.
type tokenSource func() (string, error)

func (source tokenSource) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token, err := source()
	if token == "" || err != nil {
		return nil, err
	}
	return map[string]string{"authorization": "Bearer " + token}, nil
}

func defaultToken() (string, error) {
	named := os.Getenv("MILLRACE_TOKEN_FILE")
	token, err := readToken(fallback(named, tokenPath))
	if named == "" && errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return token, err
}

func readToken(path string) (string, error) {
	token, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("cannot read the token: %w", err)
	}
	return strings.TrimSpace(string(token)), nil
}

// renewAfter returns the time after which a stream that is opened now is replaced by one with a newer token: 80 to 95 %
// of what is left of the token's life, at random, so that clients that started together do not return together.
func (source tokenSource) renewAfter(now time.Time) time.Duration {
	token, _ := source() // an error fails the call
	end := tokenEnd(token)
	if end.IsZero() {
		return math.MaxInt64
	}
	return max(end.Sub(now)/100*time.Duration(80+rand.N(16)), renewalMin)
}

// tokenEnd returns the end of a JSON Web Token. Other tokens have none.
func tokenEnd(token string) time.Time {
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		return time.Time{}
	}
	claims, err := base64.RawURLEncoding.DecodeString(parts[1])
	var told struct{ Exp float64 }
	if err != nil || json.Unmarshal(claims, &told) != nil || told.Exp <= 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(told.Exp * 1000))
}

func (tokenSource) RequireTransportSecurity() bool { return false }
