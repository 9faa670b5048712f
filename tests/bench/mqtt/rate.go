// The load `rate`: publishers that send as fast as their messages are finished. A message is
// finished when it is acknowledged and all its subscribers have it. So a broker is never flooded,
// and gains nothing by dropping.

package main

import (
	"encoding/binary"
	"fmt"
	"log"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// A payload begins with the number of its publisher and the time of its sending.
	stampBytes = 4 + 8
	// Clients that connect at the same time.
	connectingMax = 50
	// Messages with QoS 0 that have not arrived after this time no longer fill the window.
	giveUpAfter = 2 * time.Second
	// After the run, missing messages count as lost when nothing has arrived for this long.
	lostAfter = 5 * time.Second
	// One delivery in so many is timed.
	timedEvery = 61
)

type publisher struct {
	*client
	sent, acknowledged, delivered atomic.Int64
	wake                          chan struct{}
}

type run struct {
	*options
	publishers []*publisher
	// Subscribers of each message.
	copies    int64
	began     time.Time
	isOver    atomic.Bool
	lock      sync.Mutex
	latencies []time.Duration
}

// rate reports twice: when the measured time begins, and when it ends. A third line has the losses.
func rate(o *options) {
	r := &run{options: o, copies: int64(o.subscribers), began: time.Now()}
	if o.inPairs {
		o.subscribers, r.copies = o.publishers, 1
	}
	r.publishers = make([]*publisher, o.publishers)
	inParallel(o.publishers, connectingMax, r.connectPublisher)
	inParallel(o.subscribers, connectingMax, r.connectSubscriber)
	for number := range r.publishers {
		go r.publish(number)
	}
	duration := time.Duration(o.seconds * float64(time.Second))
	time.Sleep(duration / 3)
	r.takeLatencies()
	first, busy, began := r.finished(), processorSeconds(), time.Now()
	report(map[string]any{})
	time.Sleep(duration)
	figures := map[string]any{
		"messages":          r.finished() - first,
		"seconds":           time.Since(began).Seconds(),
		"generator_seconds": processorSeconds() - busy,
	}
	r.isOver.Store(true)
	if latencies := r.takeLatencies(); len(latencies) > 0 {
		slices.Sort(latencies)
		figures["p99_seconds"] = latencies[len(latencies)*99/100].Seconds()
	}
	report(figures)
	report(map[string]any{"lost": r.awaitRest()})
}

// finished counts deliveries, or acknowledgements if there are no subscribers.
func (r *run) finished() (count int64) {
	for _, p := range r.publishers {
		if r.copies == 0 {
			count += p.acknowledged.Load()
		}
		count += p.delivered.Load()
	}
	return count
}

// awaitRest returns the number of messages that never finish. Duplicates make it negative.
func (r *run) awaitRest() int64 {
	for last, heard := int64(-1), time.Now(); ; time.Sleep(100 * time.Millisecond) {
		missing := -r.finished()
		for _, p := range r.publishers {
			missing += p.sent.Load() * max(r.copies, 1)
		}
		if missing != last {
			last, heard = missing, time.Now()
		} else if missing <= 0 || time.Since(heard) > lostAfter {
			return missing
		}
	}
}

func (r *run) takeLatencies() []time.Duration {
	r.lock.Lock()
	defer r.lock.Unlock()
	taken := r.latencies
	r.latencies = nil
	return taken
}

func (r *run) topic(number int) string {
	return fmt.Sprintf("%s/%d/data", r.prefix, number)
}

func (r *run) connectPublisher(number int) {
	id := fmt.Sprintf("%s-publisher-%d", r.prefix, number)
	plan := session{server: r.server(number), id: id, receiveMaximum: 1, readBytes: 2048}
	c, err := plan.connect()
	check(err)
	if r.qos > 0 && c.receiveMaximum < r.window {
		log.Fatalf("the broker's Receive Maximum of %d is below the window", c.receiveMaximum)
	}
	c.ping()
	p := &publisher{client: c, wake: make(chan struct{}, 1)}
	r.publishers[number] = p
	go func() {
		for {
			first, body, err := c.read()
			check(err)
			if first != kindPubAck {
				continue
			}
			if len(body) > 2 && body[2] != 0 {
				log.Fatalf("PUBACK: refused, or not routed: %q", body)
			}
			p.count(&p.acknowledged, int64(r.burst))
		}
	}()
}

// count adds one to a counter, and wakes the publisher at each multiple of step.
func (p *publisher) count(counter *atomic.Int64, step int64) {
	if counter.Add(1)%step == 0 {
		select {
		case p.wake <- struct{}{}:
		default:
		}
	}
}

// connectSubscriber takes another server than the publisher with the same number.
func (r *run) connectSubscriber(number int) {
	c, err := session{
		server:         r.server(number + 1),
		id:             fmt.Sprintf("%s-subscriber-%d", r.prefix, number),
		isLasting:      r.isLasting,
		receiveMaximum: uint16(r.window),
		readBytes:      max(16<<10, (1<<20)/r.subscribers),
	}.connect()
	check(err)
	filter := r.prefix + "/+/data"
	if r.inPairs {
		filter = r.topic(number)
	}
	check(c.subscribe(filter, byte(r.qos)))
	c.ping()
	go r.receive(c, number)
}

// receive acknowledges all that it has read before it waits for more.
func (r *run) receive(c *client, count int) {
	var acknowledgements []byte
	for {
		if len(acknowledgements) > 0 && c.reader.Buffered() == 0 {
			_, err := c.socket.Write(acknowledgements)
			check(err)
			acknowledgements = acknowledgements[:0]
		}
		first, body, err := c.read()
		check(err)
		if first&0xf0 != kindPublish {
			continue
		}
		if first&0x06 != 0 {
			id := body[2+binary.BigEndian.Uint16(body):]
			acknowledgements = append(acknowledgements, kindPubAck, 2, id[0], id[1])
		}
		payload := body[len(body)-r.payloadBytes:]
		p := r.publishers[binary.BigEndian.Uint32(payload)]
		p.count(&p.delivered, int64(r.burst)*r.copies)
		if count++; count%timedEvery == 0 {
			sent := time.Duration(binary.BigEndian.Uint64(payload[4:]))
			r.lock.Lock()
			r.latencies = append(r.latencies, time.Since(r.began)-sent)
			r.lock.Unlock()
		}
	}
}

func (r *run) publish(number int) {
	p := r.publishers[number]
	// The packet id, if there is one, and an empty list of properties.
	body := append(appendText(nil, r.topic(number)), make([]byte, 2*r.qos+1)...)
	body = binary.BigEndian.AppendUint32(body, uint32(number))
	body = append(body, make([]byte, r.payloadBytes-4)...)
	packet := appendPacket(nil, kindPublish|byte(r.qos)<<1, body)
	payloadAt := len(packet) - r.payloadBytes
	var sent, givenUp int64
	var packets []byte
	patience := time.NewTimer(giveUpAfter)
	for !r.isOver.Load() {
		room := int64(r.window) - r.unfinished(p, givenUp)
		if room < int64(r.burst) {
			patience.Reset(giveUpAfter)
			select {
			case <-p.wake:
			case <-patience.C:
				if r.qos == 0 {
					givenUp += r.unfinished(p, givenUp)
				}
			}
			continue
		}
		binary.BigEndian.PutUint64(packet[payloadAt+4:], uint64(time.Since(r.began)))
		packets = packets[:0]
		for range room - room%int64(r.burst) {
			if r.qos > 0 {
				binary.BigEndian.PutUint16(packet[payloadAt-3:], uint16(sent%65535+1))
			}
			packets = append(packets, packet...)
			sent++
		}
		p.sent.Store(sent)
		_, err := p.socket.Write(packets)
		check(err)
	}
}

func (r *run) unfinished(p *publisher, givenUp int64) (count int64) {
	sent := p.sent.Load()
	if r.qos > 0 {
		count = sent - p.acknowledged.Load()
	}
	if r.copies > 0 {
		count = max(count, sent-givenUp-p.delivered.Load()/r.copies)
	}
	return count
}
