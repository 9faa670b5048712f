package millrace

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"millrace.dev/client/internal/pb"
)

// GroupHandler handles a message of a topic. If it returns nil, the group's cursor moves past the message. After an
// error, a panic or runtime.Goexit, it gets the same message again, and also if it has given the message to a commit that
// has not succeeded. The context ends at the end of the grace period.
type GroupHandler func(ctx context.Context, event *Event) error

// GroupOption is a setting for ReadGroup. Concurrency and Grace are such settings, too.
type GroupOption interface{ applyTo(*groupOptions) }

type groupOptions struct {
	workOptions
	from        Position
	instance    string
	attemptsMax int
	session     time.Duration
	readAhead   uint32
}

type groupOption func(*groupOptions)

func (option groupOption) applyTo(options *groupOptions) { option(options) }

func (option WorkOption) applyTo(options *groupOptions) { option(&options.workOptions) }

// From sets where a group begins that has no cursor in the topic yet. The default is Earliest.
func From(position Position) GroupOption {
	return groupOption(func(options *groupOptions) { options.from = position })
}

// Instance makes the member static: after it has stopped, its partitions wait for SessionTimeout for a member with the
// same instance.
func Instance(name string) GroupOption {
	return groupOption(func(options *groupOptions) { options.instance = name })
}

// AttemptsMax sets how often a message is given to the handler before ReadGroup fails. The default is 10; 0 means for
// ever.
func AttemptsMax(attempts int) GroupOption {
	return groupOption(func(options *groupOptions) { options.attemptsMax = attempts })
}

// SessionTimeout sets how long a member may be silent before it loses its partitions: 6 s to 30 min. The default is
// 30 s.
func SessionTimeout(limit time.Duration) GroupOption {
	return groupOption(func(options *groupOptions) { options.session = limit })
}

// ReadAhead limits the messages that are received and not handled: 1 to 65536. The default is 1024.
func ReadAhead(messages uint32) GroupOption {
	return groupOption(func(options *groupOptions) { options.readAhead = messages })
}

// ReadGroup calls the handler for each message in the partitions that the broker assigns to this member of a consumer
// group, until the context ends. The group is `NAME`, in the namespace of the topic, or `group/NAMESPACE/NAME`.
//
// The messages of a partition are handled one after the other, and none is skipped: a message that fails is repeated
// with pauses from 100 ms to 10 s, and after AttemptsMax failures ReadGroup ends with ErrHandlerFailed.
//
// At the end, running handlers have the grace period to finish. Then the member commits and leaves, so that the next
// owner begins with the first message that was not handled.
func (client *Client) ReadGroup(
	ctx context.Context, address, group string, handler GroupHandler, options ...GroupOption,
) error {
	chosen := groupOptions{
		concurrency: 1, grace: 25 * time.Second,
		from: Earliest(), attemptsMax: 10, session: 30 * time.Second, readAhead: readAheadMessages,
	}
	for _, option := range options {
		option.applyTo(&chosen)
	}
	whole, err := client.address(address, "topic")
	if err != nil {
		return err
	}
	if err := chosen.check(group); err != nil {
		return err
	}
	if err := client.awaitLevel(ctx, levelOfGroups, "a consumer group"); ctx.Err() != nil {
		return nil
	} else if err != nil {
		return err
	}
	member := &member{
		client: client, handler: handler, options: chosen, held: newHeldPartitions(),
		changed: newSignal(), finished: newSignal(),
		open: &pb.SubscribeOpen{
			Address: whole, Group: group, From: chosen.from.wire, Instance: chosen.instance, Member: rand.Text(),
			Credit:         &pb.ConsumeCredit{Messages: chosen.readAhead, Bytes: readAheadBytes},
			SessionTimeout: durationpb.New(chosen.session),
		},
	}
	return member.run(ctx)
}

func (options *groupOptions) check(group string) error {
	switch {
	case group == "":
		return errors.New("the name of the group is empty")
	case options.concurrency < 1:
		return fmt.Errorf("Concurrency(%d): at least 1", options.concurrency)
	case options.consuming != consumeOptions{}:
		return errors.New("WorkPrefetch and WorkSelector are for queues; a group has ReadAhead")
	case options.attemptsMax < 0:
		return fmt.Errorf("AttemptsMax(%d): at least 0", options.attemptsMax)
	case options.session < 6*time.Second || options.session > 30*time.Minute:
		return fmt.Errorf("SessionTimeout(%v): 6 s to 30 min", options.session)
	}
	return nil
}
