// Drives paho.golang: driver PORT CLIENT_ID EXPIRY_SECONDS [TOKEN_FILE]
//
// Commands and answers are described in tests/cluster/tests/suite/fronts/mqtt/client.rs.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"net/url"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/paho"
)

const unknown = -1

type message struct {
	Topic, Body string
	Properties  map[string]string
}

type command struct {
	Command, Filter string
	Qos             byte
	Messages        []message
}

type driver struct {
	lasts        bool
	manager      *autopaho.ConnectionManager
	subscription atomic.Pointer[paho.Subscribe]
	inbox        chan paho.PublishReceived
	held         []paho.PublishReceived
}

var background = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (d *driver) connect() int {
	expiry := uint32(must(strconv.Atoi(os.Args[3])))
	d.lasts = expiry > 0
	connacks := make(chan int, 1)
	tell := func(code byte) {
		select {
		case connacks <- int(code):
		default:
		}
	}
	config := autopaho.ClientConfig{
		ServerUrls:                    []*url.URL{{Scheme: "mqtt", Host: "127.0.0.1:" + os.Args[1]}},
		KeepAlive:                     60,
		CleanStartOnInitialConnection: true,
		SessionExpiryInterval:         expiry,
		ReconnectBackoff:              autopaho.NewConstantBackoff(100 * time.Millisecond),
		OnConnectionUp: func(manager *autopaho.ConnectionManager, connack *paho.Connack) {
			if again := d.subscription.Load(); again != nil && !connack.SessionPresent {
				go manager.Subscribe(background, again)
			}
			tell(0)
		},
		OnConnectError: func(err error) {
			var refusal *autopaho.ConnackError
			if errors.As(err, &refusal) && refusal.ReasonCode != 0x88 && refusal.ReasonCode != 0x89 {
				tell(refusal.ReasonCode)
			}
		},
		ConnectPacketBuilder: func(connect *paho.Connect, _ *url.URL) (*paho.Connect, error) {
			window := uint16(10)
			connect.Properties = &paho.ConnectProperties{
				SessionExpiryInterval: &expiry, ReceiveMaximum: &window, RequestProblemInfo: true,
			}
			return connect, nil
		},
		ClientID:                   os.Args[2],
		EnableManualAcknowledgment: !d.lasts,
		OnClientError:              func(err error) { log.Print(os.Args[2], ": ", err) },
		OnPublishReceived: []func(paho.PublishReceived) (bool, error){
			func(received paho.PublishReceived) (bool, error) {
				d.inbox <- received
				return true, nil
			},
		},
	}
	if len(os.Args) > 4 {
		config.ConnectUsername, config.ConnectPassword = "device", must(os.ReadFile(os.Args[4]))
	}
	d.manager = must(autopaho.NewConnection(background, config))
	return <-connacks
}

// The library keeps the order only of publishes that wait for each other.
func (d *driver) publish(m message, qos byte) int {
	properties := &paho.PublishProperties{}
	for name, value := range m.Properties {
		properties.User.Add(name, value)
	}
	packet := &paho.Publish{Topic: m.Topic, QoS: qos, Payload: []byte(m.Body), Properties: properties}
	must(0, d.manager.AwaitConnection(background))
	response, err := d.manager.Publish(background, packet)
	if response == nil {
		log.Print(err)
		return unknown
	}
	// The PUBCOMP for a PUBREL that was repeated after a lost connection is no failure.
	if qos == 2 && response.ReasonCode == 0x92 {
		return 0
	}
	return int(response.ReasonCode)
}

func (d *driver) subscribe(filter string, qos byte) int {
	packet := &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: filter, QoS: qos}}}
	d.subscription.Store(packet)
	suback, err := d.manager.Subscribe(background, packet)
	if suback == nil {
		log.Print(err)
		return unknown
	}
	return int(suback.Reasons[0])
}

func (d *driver) take() []string {
	bodies := []string{}
	for len(bodies) == 0 || len(d.inbox) > 0 {
		select {
		case received := <-d.inbox:
			if !d.lasts && isOver(received.Client) {
				continue
			}
			if !d.lasts {
				d.held = append(d.held, received)
			}
			bodies = append(bodies, string(received.Packet.Payload))
		case <-time.After(200 * time.Millisecond):
			return bodies
		}
	}
	return bodies
}

func isOver(connection *paho.Client) bool {
	select {
	case <-connection.Done():
		return true
	default:
		return false
	}
}

func (d *driver) answer(c command) any {
	switch c.Command {
	case "connect":
		return d.connect()
	case "publish":
		codes := []int{}
		for _, m := range c.Messages {
			codes = append(codes, d.publish(m, c.Qos))
		}
		return codes
	case "subscribe":
		return d.subscribe(c.Filter, c.Qos)
	case "take":
		return d.take()
	case "acknowledge":
		for _, received := range d.held {
			if err := received.Client.Ack(received.Packet); err != nil {
				log.Print(err)
			}
		}
		d.held = nil
		return nil
	}
	panic("unknown command: " + c.Command)
}

func main() {
	d := &driver{inbox: make(chan paho.PublishReceived, 10_000)}
	commands, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for commands.More() {
		var c command
		must(0, commands.Decode(&c))
		must(0, answers.Encode(d.answer(c)))
	}
}
