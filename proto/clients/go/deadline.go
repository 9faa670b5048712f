package millrace

import (
	"slices"
	"time"

	"millrace.dev/client/internal/pb"
)

const (
	// deadlineHeader has the Unix time in milliseconds at which the caller of a request gives up, by its own clock.
	deadlineHeader = "millrace-deadline"
	// deadlineSlack is how much later than usual a request may be stored without losing time.
	deadlineSlack = time.Second
	// requestTTLMax limits the time to live that a request gets from its context.
	requestTTLMax = 365 * 24 * time.Hour
	headersMax    = 64
	// A baseline that no request confirms is replaced after this time, because the caller's clock may have been set.
	baselineLife = time.Minute
	callersMax   = 10_000
)

// setDeadline keeps a request from workers once nobody waits for it. The time to live alone would not do that, because
// it counts from when a broker stores the request.
func setDeadline(request *Message, deadline time.Time) {
	request.TTL = min(max(time.Until(deadline), time.Millisecond), requestTTLMax)
	isDeadline := func(header Header) bool { return header.Name == deadlineHeader }
	if request.Headers = slices.DeleteFunc(slices.Clone(request.Headers), isDeadline); len(request.Headers) < headersMax {
		request.Headers = append(request.Headers, Header{deadlineHeader, time.Now().Add(request.TTL).UnixMilli()})
	}
}

// baselines has, for each reply inbox, the least time by which the time to live of a request has outlasted its deadline.
// That is the difference between the clocks of the caller and the broker, so any excess is a delay before storing.
type baselines map[string]baseline

type baseline struct {
	excess      time.Duration
	confirmedAt time.Time
}

// deadline returns when the caller of a request has certainly given up, or the zero time if that is not known.
func (known baselines) deadline(request *Delivery, wire *pb.Delivery) time.Time {
	if request.ReplyTo == "" || request.TTL == 0 || request.Death != nil {
		return time.Time{}
	}
	millis, ok := request.Header(deadlineHeader).(int64)
	if !ok {
		return time.Time{}
	}
	excess, now := request.EnqueuedAt.Add(request.TTL).Sub(time.UnixMilli(millis)), request.since
	least, isKnown := known[request.ReplyTo]
	if !isKnown || now.Sub(least.confirmedAt) > baselineLife || excess < least.excess {
		least.excess = excess
	}
	late := excess - least.excess
	if late <= deadlineSlack {
		if len(known) >= callersMax && !isKnown {
			clear(known)
		}
		known[request.ReplyTo] = baseline{least.excess, now}
	}
	return now.Add(wire.GetTimeLeft().AsDuration() - late + deadlineSlack)
}
