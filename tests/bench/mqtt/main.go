// Load for a broker of MQTT 5: load rate|fleet|absent [OPTIONS]. run.py calls it.
//
// Each result is a line of JSON on stdout. The exit code is 1 if a client is refused or
// disconnected.
package main

import (
	"encoding/json"
	"flag"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
)

type options struct {
	servers                 []string
	publishers, subscribers int
	qos, window, burst      int
	payloadBytes, count     int
	seconds                 float64
	isLasting, inPairs      bool
	// Client ids and topics begin with it, so that loads on one broker do not meet.
	prefix string
}

func (o *options) server(number int) string {
	return o.servers[number%len(o.servers)]
}

func main() {
	log.SetFlags(0)
	loads := map[string]func(*options){"rate": rate, "fleet": fleet, "absent": absent}
	if len(os.Args) < 2 || loads[os.Args[1]] == nil {
		log.Fatal("usage: load rate|fleet|absent [OPTIONS]; load rate -h lists the options")
	}
	o, flags := &options{}, flag.NewFlagSet(os.Args[1], flag.ExitOnError)
	servers := flags.String("servers", "127.0.0.1:1883", "HOST:PORT,...; clients take them in turn")
	flags.StringVar(&o.prefix, "prefix", "load", "beginning of client ids and topics")
	flags.IntVar(&o.qos, "qos", 0, "0 or 1")
	flags.BoolVar(&o.isLasting, "lasting", false, "the sessions of subscribers last")
	flags.IntVar(&o.count, "count", 1000, "fleet, absent: clients")
	flags.IntVar(&o.publishers, "publishers", 1, "rate: each has a topic of its own")
	flags.IntVar(&o.subscribers, "subscribers", 1, "rate: each gets all topics")
	flags.BoolVar(&o.inPairs, "pairs", false, "rate: each publisher has one subscriber instead")
	flags.IntVar(&o.window, "window", 64, "rate: unfinished messages of a publisher")
	flags.IntVar(&o.burst, "burst", 8, "rate: a publisher writes at least so many at once")
	flags.IntVar(&o.payloadBytes, "payload", 64, "rate: bytes of a message")
	flags.Float64Var(&o.seconds, "seconds", 5, "rate: measured time, after a warm-up of a third")
	check(flags.Parse(os.Args[2:]))
	o.servers = strings.Split(*servers, ",")
	if o.qos < 0 || o.qos > 1 || o.burst < 1 || o.window < o.burst {
		log.Fatal("want a QoS of 0 or 1, and a window of at least one burst")
	}
	if o.payloadBytes < stampBytes {
		log.Fatalf("want a payload of at least %d bytes", stampBytes)
	}
	loads[os.Args[1]](o)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func report(figures map[string]any) {
	check(json.NewEncoder(os.Stdout).Encode(figures))
}

// inParallel calls work with each number below count, in so many goroutines.
func inParallel(count, goroutines int, work func(number int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	for range min(count, goroutines) {
		group.Go(func() {
			for number := int(next.Add(1)) - 1; number < count; number = int(next.Add(1)) - 1 {
				work(number)
			}
		})
	}
	group.Wait()
}

// processorSeconds returns the processor time of this process so far.
func processorSeconds() float64 {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return float64(usage.Utime.Nano()+usage.Stime.Nano()) / 1e9
}
