package millrace_test

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	millrace "millrace.dev/client"
)

const (
	shopTopology = `
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: orders}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing}
spec:
  bindings: [{topic: {name: orders}}]
  delivery: {maxDeliveries: 5, backoff: {initial: 10ms, max: 10ms}}
`
	shopAccess = `
certificates: [{authorityFile: ca.crt}]
rights:
- {users: ['tls:shop'], verbs: [publish, consume, manage], queues: [default/billing]}
- {users: ['tls:shop'], verbs: [publish, consume], topics: [default/orders]}
- {users: ['tls:shop'], verbs: [consume], consumerGroups: [default/audit]}
`
	shopAuthority   = "-subj /CN=ca -keyout ca.key -out ca.crt"
	shopCertificate = "-subj /CN=shop -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key " +
		"-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
)

// buildFromReadme compiles the README's program with this number, counted from 1, and returns its path.
func buildFromReadme(test *testing.T, broker *broker, number int) string {
	readme, err := os.ReadFile("README.md")
	check(test, err)
	source, _, _ := strings.Cut(strings.Split(string(readme), "```go\n")[number], "```")
	check(test, os.WriteFile(broker.file("main.go"), []byte(source), 0o600))
	if said, err := exec.Command("go", "build", "-o", broker.file("shop"), broker.file("main.go")).CombinedOutput(); err != nil {
		test.Fatal(err, string(said))
	}
	return broker.file("shop")
}

func TestTheWorkerInTheReadmeCommits(test *testing.T) {
	broker := startBroker(test)
	program := buildFromReadme(test, broker, 3)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	worker := exec.CommandContext(ctx, program)
	worker.Env, worker.Stderr = append(os.Environ(), "MILLRACE_SERVER="+broker.url()), os.Stderr
	check(test, worker.Start())
	client, err := millrace.Dial(broker.url())
	check(test, err)
	defer client.Close()
	publish(test, client, "queue/billing", "5 EUR")
	for invoice, err := range client.Consume(ctx, "queue/invoices", millrace.Limit(1)) {
		check(test, err)
		if string(invoice.Payload) != "invoice for 5 EUR" {
			test.Errorf("%q", invoice.Payload)
		}
	}
	check(test, worker.Process.Signal(syscall.SIGTERM))
	check(test, worker.Wait())
	checkEmpty(ctx, test, client, "queue/billing")
}

func TestTheServiceInTheReadmeWorksWithMutualTLS(test *testing.T) {
	broker := startBroker(test)
	broker.kill()
	check(test, os.RemoveAll(broker.file("data")))
	for name, text := range map[string]string{"topology.yaml": shopTopology, "access.yaml": shopAccess} {
		check(test, os.WriteFile(broker.file(name), []byte(text), 0o600))
	}
	for _, arguments := range []string{shopAuthority, shopCertificate} {
		openssl := exec.Command("openssl", strings.Fields(certificateRequest+arguments)...)
		openssl.Dir = broker.place
		check(test, openssl.Run())
	}
	program := buildFromReadme(test, broker, 2)
	broker.options = []string{
		"--auth=" + broker.file("access.yaml"),
		"--tls-certificate=" + broker.file("tls.crt"), "--tls-key=" + broker.file("tls.key"),
	}
	broker.start()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	shop := exec.CommandContext(ctx, program)
	shop.Env = append(os.Environ(), "MILLRACE_SERVER=https://"+broker.listen, "TLS_DIR="+broker.place)
	shop.Stderr = os.Stderr
	output, err := shop.StdoutPipe()
	check(test, err)
	check(test, shop.Start())
	missing := []string{"cancelled true", "charged 5 EUR", "giving up on -1 EUR", "audited 5 EUR", "audited -1 EUR"}
	for lines := bufio.NewScanner(output); len(missing) > 0; {
		if !lines.Scan() {
			test.Fatalf("not printed: %q", missing)
		}
		missing = slices.DeleteFunc(missing, func(line string) bool { return line == lines.Text() })
	}
	check(test, shop.Process.Signal(syscall.SIGTERM))
	check(test, shop.Wait())
}
