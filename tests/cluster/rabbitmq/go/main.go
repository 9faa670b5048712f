// The driver of the test kit's scenarios for amqp091-go: driver PORT [TOKEN_FILE]
//
// Commands and answers are described in tests/kit/src/fronts/subprocess.rs. The driver connects
// again after a loss, and repeats the publishes that were not confirmed.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const prefetch = 10

type object = map[string]any

type queue struct{ Namespace, Name, Kind string }

type message struct {
	Number    uint64
	Key, Body string
}

type command struct {
	Command  string
	Queue    queue
	Messages []message
	Receipts []string
	Max      int
}

type client struct {
	password   string
	connection *amqp.Connection
	channel    *amqp.Channel
	closed     chan *amqp.Error
	deliveries <-chan amqp.Delivery
	// Delivery tags begin anew with each channel, so receipts have its number.
	number int
}

func (q queue) name() string {
	if q.Kind == "dead" {
		return q.Name + "--dead"
	}
	return q.Name
}

func (c *client) connect(namespace string) (err error) {
	login := &amqp.PlainAuth{Username: "guest", Password: c.password}
	config := amqp.Config{Vhost: namespace, SASL: []amqp.Authentication{login}}
	if c.connection, err = amqp.DialConfig("amqp://127.0.0.1:"+os.Args[1], config); err != nil {
		c.connection = nil
		return err
	}
	if c.channel, err = c.connection.Channel(); err != nil {
		return err
	}
	c.number, c.deliveries = c.number+1, nil
	c.closed = c.channel.NotifyClose(make(chan *amqp.Error, 1))
	return errors.Join(c.channel.Confirm(false), c.channel.Qos(prefetch, 0, false))
}

// disconnect returns the error with which the broker has closed the channel, or else the given one.
func (c *client) disconnect(err error) error {
	if c.connection != nil {
		_ = c.connection.Close()
	}
	if c.closed != nil {
		if cause := <-c.closed; cause != nil {
			err = cause
		}
	}
	c.connection, c.channel, c.closed = nil, nil, nil
	return err
}

// call repeats an action until a connection has lasted for it. It returns the name of a refusal.
func (c *client) call(q queue, action func() error) string {
	for {
		var err error
		if c.channel == nil {
			err = c.connect(q.Namespace)
		}
		if err == nil {
			err = action()
		}
		if err == nil {
			return ""
		}
		err = c.disconnect(err)
		var closed *amqp.Error
		// The library also reports a connection that is lost during the login as ErrCredentials.
		if errors.Is(err, amqp.ErrCredentials) && c.isRefusedAgain(q) {
			return "LOGIN_REFUSED"
		} else if errors.As(err, &closed) && closed.Server && closed.Recover {
			return strings.Split(closed.Reason, " - ")[0]
		}
		log.Print(err)
		time.Sleep(50 * time.Millisecond)
	}
}

// isRefusedAgain tries more logins than the cluster has nodes.
func (c *client) isRefusedAgain(q queue) bool {
	for range 4 {
		if !errors.Is(c.disconnect(c.connect(q.Namespace)), amqp.ErrCredentials) {
			return false
		}
	}
	return true
}

func (c *client) publish(q queue, messages []message) []object {
	answers := make([]object, 0, len(messages))
	refusal := c.call(q, func() error {
		var confirms []*amqp.DeferredConfirmation
		for _, m := range messages[len(answers):] {
			headers := amqp.Table{"x-key": m.Key, "x-dedup-id": strconv.FormatUint(m.Number, 10)}
			content := amqp.Publishing{Headers: headers, Body: []byte(m.Body)}
			confirm, err := c.channel.PublishWithDeferredConfirm("", q.name(), true, false, content)
			if err != nil {
				return err
			}
			confirms = append(confirms, confirm)
		}
		for _, confirm := range confirms {
			if confirm.Wait() {
				answers = append(answers, object{"outcome": "acknowledged"})
			} else if c.channel.IsClosed() {
				return amqp.ErrClosed
			} else {
				answers = append(answers, object{"outcome": "refused", "refusal": "NACK"})
			}
		}
		return nil
	})
	for len(answers) < len(messages) {
		answers = append(answers, object{"outcome": "refused", "refusal": refusal})
	}
	return answers
}

func (c *client) take(q queue, most int) (taken []object, err error) {
	if c.deliveries == nil {
		c.deliveries, err = c.channel.Consume(q.name(), "", false, false, false, false, nil)
		if err != nil {
			return nil, err
		}
	}
	taken = []object{}
	for wait := time.Second; len(taken) < most; wait = 5 * time.Millisecond {
		select {
		case delivery, isOpen := <-c.deliveries:
			if !isOpen {
				return nil, amqp.ErrClosed
			}
			failures := delivery.Headers["x-delivery-count"]
			if failures == nil {
				failures = 0
			}
			receipt := fmt.Sprint(c.number, delivery.DeliveryTag)
			body := string(delivery.Body)
			taken = append(taken, object{"receipt": receipt, "body": body, "failures": failures})
		case <-time.After(wait):
			return taken, nil
		}
	}
	return taken, nil
}

// settle ends with a method that has a reply, which shows that the acks before it are stored.
func (c *client) settle(receipts []string, isAccepted bool) []string {
	outcomes := make([]string, len(receipts))
	var sent []int
	for index, receipt := range receipts {
		var number int
		var tag uint64
		_, _ = fmt.Sscan(receipt, &number, &tag)
		if outcomes[index] = "refused"; number != c.number || c.channel == nil {
			continue
		}
		outcomes[index], sent = "unknown", append(sent, index)
		if isAccepted {
			_ = c.channel.Ack(tag, false)
		} else {
			_ = c.channel.Nack(tag, false, true)
		}
	}
	if len(sent) > 0 && c.channel.Qos(prefetch, 0, false) == nil {
		for _, index := range sent {
			outcomes[index] = "acknowledged"
		}
	}
	return outcomes
}

func (c *client) answer(it command) any {
	var result any
	var action func() error
	switch it.Command {
	case "publish":
		return c.publish(it.Queue, it.Messages)
	case "accept", "fail":
		return c.settle(it.Receipts, it.Command == "accept")
	case "take":
		action = func() (err error) {
			result, err = c.take(it.Queue, it.Max)
			return err
		}
	case "backlog":
		action = func() error {
			found, err := c.channel.QueueDeclarePassive(it.Queue.name(), true, false, false, false, nil)
			result = found.Messages
			return err
		}
	default:
		log.Fatalf("unknown command: %s", it.Command)
	}
	if refusal := c.call(it.Queue, action); refusal != "" {
		return object{"Err": refusal}
	}
	return object{"Ok": result}
}

func main() {
	c := client{password: "guest"}
	if len(os.Args) > 2 {
		token, err := os.ReadFile(os.Args[2])
		if err != nil {
			log.Fatal(err)
		}
		c.password = string(token)
	}
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for input.More() {
		var it command
		if err := input.Decode(&it); err != nil {
			log.Fatal(err)
		}
		if err := output.Encode(c.answer(it)); err != nil {
			log.Fatal(err)
		}
	}
}
