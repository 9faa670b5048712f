// The loads `fleet` and `absent`: many devices, each with a subscription of its own.

package main

import (
	"bufio"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"sync/atomic"
	"time"
)

const (
	// A device that is refused tries again after this time on average, as client libraries do.
	retryAfter  = time.Second
	attemptsMax = 300
	// Devices that make their sessions at the same time, in `absent`.
	leavingMax = 500
)

// arrive connects a device, which subscribes unless its session is still there.
func arrive(o *options, number int) (*client, error) {
	c, err := session{
		server:         o.server(number),
		id:             fmt.Sprintf("%s-device-%d", o.prefix, number),
		isLasting:      o.isLasting,
		keepAlive:      60,
		receiveMaximum: 16,
		readBytes:      128,
	}.connect()
	if err != nil || c.isResumed {
		return c, err
	}
	filter := fmt.Sprintf("%s/%d/commands/+", o.prefix, number)
	if err := c.subscribe(filter, byte(o.qos)); err != nil {
		c.drop()
		return nil, err
	}
	return c, nil
}

// absent leaves sessions behind.
func absent(o *options) {
	began := time.Now()
	inParallel(o.count, leavingMax, func(number int) {
		c, err := arrive(o, number)
		check(err)
		check(c.leave())
	})
	report(map[string]any{"seconds": time.Since(began).Seconds()})
}

// fleet takes a command from each line of stdin, and reports when it is done. `arrive` connects all
// devices at once as soon as the port is open, `drop` resets their connections, and `count` tells
// how many of them are open.
func fleet(o *options) {
	clients := make([]*client, o.count)
	open := &atomic.Int64{}
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		switch commands.Text() {
		case "arrive":
			open = &atomic.Int64{}
			report(storm(o, clients, open))
		case "drop":
			for _, c := range clients {
				c.drop()
			}
			report(map[string]any{})
		case "count":
			report(map[string]any{"open": open.Load()})
		default:
			log.Fatalf("unknown command %q", commands.Text())
		}
	}
}

func storm(o *options, clients []*client, open *atomic.Int64) map[string]any {
	// Thousands of refused attempts would take the processors from a broker that starts.
	awaitPort(o.server(0))
	var resumed, failures atomic.Int64
	began, busy := time.Now(), processorSeconds()
	inParallel(o.count, o.count, func(number int) {
		c, err := arrive(o, number)
		for attempts := 1; err != nil; attempts++ {
			if attempts == attemptsMax {
				log.Fatal(err)
			}
			if failures.Add(1) == 1 {
				log.Print("the first attempt that has failed: ", err)
			}
			time.Sleep(retryAfter/2 + rand.N(retryAfter))
			c, err = arrive(o, number)
		}
		if c.isResumed {
			resumed.Add(1)
		}
		clients[number] = c
		open.Add(1)
		c.ping()
		go func() {
			for err == nil {
				_, _, err = c.read()
			}
			open.Add(-1)
		}()
	})
	return map[string]any{
		"seconds":           time.Since(began).Seconds(),
		"generator_seconds": processorSeconds() - busy,
		"resumed":           resumed.Load(),
		"failures":          failures.Load(),
	}
}

func awaitPort(server string) {
	for until := time.Now().Add(setupLimit); ; time.Sleep(20 * time.Millisecond) {
		probe, err := net.Dial("tcp", server)
		if err == nil {
			check(probe.Close())
			return
		}
		if time.Now().After(until) {
			log.Fatal(err)
		}
	}
}
