package millrace_test

import (
	"fmt"
	"math/rand"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// A lease of billing outlasts every test, so no pause of the client or the broker makes a message come again. The
// queue brief is for tests in which the time of a lease has to pass.
const topology = `
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing}
spec: {delivery: {ackDeadline: 10m, maxDeliveries: 3, backoff: {initial: 10ms, max: 10ms}}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: brief}
spec: {delivery: {ackDeadline: 2s, maxDeliveries: 3, backoff: {initial: 10ms, max: 10ms}}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: invoices}
spec: {limits: {maxMessages: 1}}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: orders}
spec: {partitions: 3}
`

// broker is a broker process for one test. It can be killed and started again on the same port.
type broker struct {
	test    *testing.T
	place   string
	listen  string
	options []string
	process *exec.Cmd
}

func startBroker(test *testing.T) *broker {
	test.Helper()
	if os.Getenv("MILLRACE_BIN") == "" {
		test.Skip("MILLRACE_BIN names no broker")
	}
	broker := &broker{test: test, place: test.TempDir(), listen: reserveAddress(test)}
	if err := os.WriteFile(filepath.Join(broker.place, "topology.yaml"), []byte(topology), 0o600); err != nil {
		test.Fatal(err)
	}
	broker.start()
	test.Cleanup(broker.kill)
	return broker
}

func (broker *broker) url() string { return "http://" + broker.listen }

func (broker *broker) start() {
	ready := filepath.Join(broker.place, "ready.json")
	_ = os.Remove(ready)
	broker.process = exec.Command(os.Getenv("MILLRACE_BIN"), "serve",
		"--data-dir="+filepath.Join(broker.place, "data"), "--topology="+filepath.Join(broker.place, "topology.yaml"),
		"--listen="+broker.listen, "--control-listen=127.0.0.1:0", "--metrics-listen=127.0.0.1:0",
		"--journal-file-size=8Mi", "--ready-file="+ready)
	broker.process.Args = append(broker.process.Args, broker.options...)
	if err := broker.process.Start(); err != nil {
		broker.test.Fatal(err)
	}
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if _, err := os.Stat(ready); err == nil {
			return
		}
		if time.Now().After(end) {
			broker.test.Fatal("the broker did not get ready")
		}
	}
}

func (broker *broker) kill() {
	_ = broker.process.Process.Kill()
	_ = broker.process.Wait()
}

// reserveAddress returns an address that stays free while the broker restarts. Its port is below
// those that the system assigns, and all tests of Millrace reserve a TCP port by binding the UDP
// port with the same number.
func reserveAddress(test *testing.T) string {
	test.Helper()
	for range 1000 {
		address := fmt.Sprintf("127.0.0.1:%d", 10000+rand.Intn(20000))
		reservation, err := net.ListenPacket("udp", address)
		if err != nil {
			continue
		}
		test.Cleanup(func() { _ = reservation.Close() })
		if probe, err := net.Listen("tcp", address); err == nil {
			_ = probe.Close()
			return address
		}
	}
	test.Fatal("no port is free")
	return ""
}
