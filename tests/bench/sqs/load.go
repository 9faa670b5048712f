// Load for a server of SQS's JSON protocol: load HOST:PORT CONNECTIONS BATCH QUEUES DURATION
//
// Each connection sends BATCH messages, receives as many and deletes them, again and again, each
// time in the next queue. Prints the messages a second. Requests are written without an SDK, which
// would need more processor time than the server.
package main

import (
	"bufio"
	"bytes"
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
	"sync/atomic"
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
	return &connection{socket: socket, answers: answers}
}

// call returns the answer, which is valid until the next call. Any failure ends the program.
func (c *connection) call(action, request string) []byte {
	must(0, c.socket.SetDeadline(time.Now().Add(time.Minute)))
	must(fmt.Fprintf(c.socket, head, c.socket.RemoteAddr(), action, len(request), request))
	response := must(http.ReadResponse(c.answers, nil))
	c.answer.Reset()
	must(io.Copy(&c.answer, response.Body))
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

func (c *connection) cycle(queue string, batch int) {
	bodies := slices.Repeat([]string{body}, batch)
	c.call(request(queue, "SendMessage", "MessageBody", bodies, batch))
	for left := batch; left > 0; {
		receive := fmt.Sprintf(`{%s,"MaxNumberOfMessages":%d,"WaitTimeSeconds":20}`, queue, left)
		answer := c.call("ReceiveMessage", receive)
		handles := values(answer, "ReceiptHandle")
		if len(handles) == 0 || !slices.Equal(values(answer, "Body"), bodies[:len(handles)]) {
			log.Fatalf("a message is lost or changed: %s", answer)
		}
		c.call(request(queue, "DeleteMessage", "ReceiptHandle", handles, batch))
		left -= len(handles)
	}
}

func main() {
	if len(os.Args) != 6 {
		log.Fatal("usage: load HOST:PORT CONNECTIONS BATCH QUEUES DURATION")
	}
	address, batch := os.Args[1], must(strconv.Atoi(os.Args[3]))
	control := dial(address)
	queues := make([]string, must(strconv.Atoi(os.Args[4])))
	for index := range queues {
		name := fmt.Sprintf(`{"QueueName":"load-%d"}`, index)
		queues[index] = `"QueueUrl":"` + values(control.call("CreateQueue", name), "QueueUrl")[0] + `"`
	}

	connections := make([]*connection, must(strconv.Atoi(os.Args[2])))
	for index := range connections {
		connections[index] = dial(address)
	}
	start := time.Now()
	until := start.Add(must(time.ParseDuration(os.Args[5])))
	var cycles atomic.Int64
	var running sync.WaitGroup
	for _, c := range connections {
		running.Go(func() {
			for time.Now().Before(until) {
				c.cycle(queues[int(cycles.Add(1))%len(queues)], batch)
			}
		})
	}
	running.Wait()
	rate := float64(cycles.Load()) * float64(batch) / time.Since(start).Seconds()

	counts := control.call("GetQueueAttributes", `{`+queues[0]+`,"AttributeNames":["All"]}`)
	for _, count := range []string{"", "NotVisible"} {
		if values(counts, "ApproximateNumberOfMessages"+count)[0] != "0" {
			log.Fatalf("deleted messages are still there: %s", counts)
		}
	}
	fmt.Println(rate)
}
