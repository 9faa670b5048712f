// Load for a server of SQS's JSON protocol: load HOST:PORT CONNECTIONS BATCH DURATION
//
// Each connection sends BATCH messages, receives as many and deletes them, again and again, in a
// new queue. Prints one line of JSON. Requests are written without an SDK, which would need more
// processor time than the server.
package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// head has a signature of the usual form. Neither server checks it.
const head = "POST / HTTP/1.1\r\nHost: %s\r\nContent-Type: application/x-amz-json-1.0\r\n" +
	"Authorization: AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/sqs/aws4_request, " +
	"SignedHeaders=host, Signature=0\r\nX-Amz-Target: AmazonSQS.%s\r\nContent-Length: %d\r\n\r\n%s"

var body = strings.Repeat("x", 1024)

type connection struct {
	socket  net.Conn
	answers *bufio.Reader
	answer  bytes.Buffer
	// Durations of calls, by action without "Batch".
	took    map[string][]time.Duration
	deleted int
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func dial(address string) *connection {
	socket := must(net.Dial("tcp", address))
	answers := bufio.NewReaderSize(socket, 64<<10)
	return &connection{socket: socket, answers: answers, took: map[string][]time.Duration{}}
}

// call returns the answer, which is valid until the next call. Any failure ends the program.
func (c *connection) call(action, request string) []byte {
	start := time.Now()
	must(0, c.socket.SetDeadline(start.Add(time.Minute)))
	must(fmt.Fprintf(c.socket, head, c.socket.RemoteAddr(), action, len(request), request))
	response := must(http.ReadResponse(c.answers, nil))
	c.answer.Reset()
	must(io.Copy(&c.answer, response.Body))
	action = strings.TrimSuffix(action, "Batch")
	c.took[action] = append(c.took[action], time.Since(start))
	answer := c.answer.Bytes()
	if response.StatusCode != http.StatusOK || bytes.Contains(answer, []byte(`"SenderFault"`)) {
		log.Fatalf("%s: %s: %s", action, response.Status, answer)
	}
	return answer
}

// values finds the texts of a field in compact JSON, where they have no escapes.
func values(answer []byte, field string) (found []string) {
	for _, rest := range bytes.Split(answer, []byte(`"`+field+`":"`))[1:] {
		found = append(found, string(rest[:bytes.IndexByte(rest, '"')]))
	}
	return found
}

// request returns the action and the request that give a field these values.
func request(queue, action, field string, texts []string, batch int) (string, string) {
	if batch == 1 {
		return action, fmt.Sprintf(`{%s,"%s":"%s"}`, queue, field, texts[0])
	}
	entries := make([]string, len(texts))
	for id, text := range texts {
		entries[id] = fmt.Sprintf(`{"Id":"%d","%s":"%s"}`, id, field, text)
	}
	return action + "Batch", fmt.Sprintf(`{%s,"Entries":[%s]}`, queue, strings.Join(entries, ","))
}

func (c *connection) work(queue string, batch int, until time.Time) {
	bodies := slices.Repeat([]string{body}, batch)
	action, send := request(queue, "SendMessage", "MessageBody", bodies, batch)
	for time.Now().Before(until) {
		c.call(action, send)
		for left := batch; left > 0; {
			receive := fmt.Sprintf(`{%s,"MaxNumberOfMessages":%d,"WaitTimeSeconds":20}`, queue, left)
			answer := c.call("ReceiveMessage", receive)
			handles := values(answer, "ReceiptHandle")
			if len(handles) == 0 || !slices.Equal(values(answer, "Body"), bodies[:len(handles)]) {
				log.Fatalf("a message is lost or changed: %s", answer)
			}
			c.call(request(queue, "DeleteMessage", "ReceiptHandle", handles, batch))
			left -= len(handles)
			c.deleted += len(handles)
		}
	}
}

func main() {
	if len(os.Args) != 5 {
		log.Fatal("usage: load HOST:PORT CONNECTIONS BATCH DURATION")
	}
	address, batch := os.Args[1], must(strconv.Atoi(os.Args[3]))
	control := dial(address)
	name := fmt.Sprintf(`{"QueueName":"load-%d"}`, time.Now().UnixNano())
	queue := `"QueueUrl":"` + values(control.call("CreateQueue", name), "QueueUrl")[0] + `"`

	connections := make([]*connection, must(strconv.Atoi(os.Args[2])))
	for index := range connections {
		connections[index] = dial(address)
	}
	start := time.Now()
	until := start.Add(must(time.ParseDuration(os.Args[4])))
	var running sync.WaitGroup
	for _, c := range connections {
		running.Add(1)
		go func() {
			defer running.Done()
			c.work(queue, batch, until)
		}()
	}
	running.Wait()
	figures := map[string]float64{"seconds": time.Since(start).Seconds()}

	counts := control.call("GetQueueAttributes", `{`+queue+`,"AttributeNames":["All"]}`)
	for _, count := range []string{"", "NotVisible"} {
		if values(counts, "ApproximateNumberOfMessages"+count)[0] != "0" {
			log.Fatalf("deleted messages are still there: %s", counts)
		}
	}
	took := map[string][]time.Duration{}
	for _, c := range connections {
		figures["messages"] += float64(c.deleted)
		for action, durations := range c.took {
			took[action] = append(took[action], durations...)
		}
	}
	for action, durations := range took {
		slices.Sort(durations)
		figures[action] = durations[len(durations)*99/100].Seconds()
	}
	must(0, json.NewEncoder(os.Stdout).Encode(figures))
}
