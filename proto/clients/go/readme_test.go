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

func TestTheServiceInTheReadmeWorksWithMutualTLS(test *testing.T) {
	broker := startBroker(test)
	broker.kill()
	check(test, os.RemoveAll(broker.file("data")))
	readme, err := os.ReadFile("README.md")
	check(test, err)
	source, _, _ := strings.Cut(strings.Split(string(readme), "```go\n")[2], "```")
	for name, text := range map[string]string{"main.go": source, "topology.yaml": shopTopology, "access.yaml": shopAccess} {
		check(test, os.WriteFile(broker.file(name), []byte(text), 0o600))
	}
	for _, arguments := range []string{shopAuthority, shopCertificate} {
		openssl := exec.Command("openssl", strings.Fields(certificateRequest+arguments)...)
		openssl.Dir = broker.place
		check(test, openssl.Run())
	}
	if said, err := exec.Command("go", "build", "-o", broker.file("shop"), broker.file("main.go")).CombinedOutput(); err != nil {
		test.Fatal(err, string(said))
	}
	broker.options = []string{
		"--auth=" + broker.file("access.yaml"),
		"--tls-certificate=" + broker.file("tls.crt"), "--tls-key=" + broker.file("tls.key"),
	}
	broker.start()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	shop := exec.CommandContext(ctx, broker.file("shop"))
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
