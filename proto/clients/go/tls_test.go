package millrace_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	millrace "millrace.dev/client"
)

const (
	certificateRequest = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "
	authority          = "-subj /CN=ca -keyout ca.key -out ca.pem"
	signed             = "-subj /CN=ann -keyout ann.key -out ann.pem -CA ca.pem -CAkey ca.key " +
		"-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
	access = `
certificates: [{authorityFile: ca.pem}]
rights: [{users: ['tls:ann'], verbs: [publish], queues: [default/billing]}]
`
)

func (broker *broker) file(name string) string { return filepath.Join(broker.place, name) }

// restartWithNewAuthority makes an authority and one certificate, which serves the broker and its client.
func (broker *broker) restartWithNewAuthority() {
	broker.kill()
	for _, arguments := range []string{authority, signed} {
		openssl := exec.Command("openssl", strings.Fields(certificateRequest+arguments)...)
		openssl.Dir = broker.place
		if said, err := openssl.CombinedOutput(); err != nil {
			broker.test.Fatal(err, string(said))
		}
	}
	if err := os.WriteFile(broker.file("access.yaml"), []byte(access), 0o600); err != nil {
		broker.test.Fatal(err)
	}
	broker.options = []string{
		"--auth=" + broker.file("access.yaml"),
		"--tls-certificate=" + broker.file("ann.pem"), "--tls-key=" + broker.file("ann.key"),
	}
	broker.start()
}

func TestAClientShowsItsCertificateAndFollowsANewAuthority(test *testing.T) {
	ctx, _, broker := connect(test)
	broker.restartWithNewAuthority()
	dial := func(options ...millrace.Option) func() error {
		options = append(options, millrace.TLSAuthoritiesFile(broker.file("ca.pem")))
		client, err := millrace.Dial("https://"+broker.listen, options...)
		if err != nil {
			test.Fatal(err)
		}
		test.Cleanup(func() { _ = client.Close() })
		return func() error {
			_, err := client.Publish(ctx, "queue/billing", millrace.Message{})
			return err
		}
	}
	if err := dial()(); !errors.Is(err, &millrace.Error{Reason: "UNAUTHENTICATED"}) {
		test.Fatalf("without a certificate: %v", err)
	}
	publish := dial(millrace.TLSIdentity(broker.file("ann.pem"), broker.file("ann.key")))
	if err := publish(); err != nil {
		test.Fatal(err)
	}
	broker.restartWithNewAuthority()
	if err := publish(); err != nil {
		test.Fatalf("after the change: %v", err)
	}
}
