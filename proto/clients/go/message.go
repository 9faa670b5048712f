package millrace

import (
	"fmt"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"millrace.dev/client/internal/pb"
)

// Message is a message as its publisher wrote it.
type Message struct {
	Payload         []byte
	NoPayload       bool   // the value of the key was deleted; Payload is empty
	Key             string // messages of a topic with the same key stay in order; any bytes
	EmptyKey        bool   // the message has a key, which is empty
	Subject         string // matched by the patterns of bindings, such as order.eu.created
	Headers         []Header
	ID              string
	Type            string // kind of the message, such as OrderPlaced
	ContentType     string
	ContentEncoding string
	CorrelationID   string
	ReplyTo         string
	AppID           string // program that sent the message
	UserID          string // user on whose behalf it was sent; not verified
	TraceParent     string
	DedupID         string        // for a while, other messages with the same id are not stored
	Priority        uint32        // 0 to 255; messages with a higher priority are delivered first
	TTL             time.Duration // time until the message expires; 0 if it does not
	DeliverAt       time.Time     // queues do not deliver the message earlier; zero if not set
	Delay           time.Duration // sets DeliverAt to this long after Publish or Send; 0 in received messages
	ProducedAt      time.Time     // time of the sender's clock; zero if not set
	Origin          *Origin       // only for messages that arrived over another protocol
}

// Origin has the original header of a message that the broker converted from another protocol.
type Origin struct {
	Protocol string
	Header   []byte
}

// messageKey is a key that may be missing. A missing key differs from an empty one.
type messageKey struct {
	text  string
	isSet bool
}

func (message *Message) key() messageKey {
	return messageKey{message.Key, message.Key != "" || message.EmptyKey}
}

// Receipt is the acknowledgement of a message.
type Receipt struct {
	Partition uint32
	Offset    uint64 // 0 if the queue acknowledges before the message has an offset
	Replicas  uint32 // number of voting replicas at that time
	Synced    bool   // whether a majority of them has synced the message to disk
	Duplicate bool   // whether an earlier attempt had already stored the message

	isOfTopic bool // the offset names no message of a queue
}

// Death describes why and where a message became a dead letter.
type Death struct {
	Queue    string
	Offset   uint64
	Reason   string // MAX_DELIVERIES, REJECTED, EXPIRED or DISPLACED
	Note     string // reason that the consumer gave
	Attempts uint32
	At       time.Time
	Count    uint32
}

// Event is a message that was read from a topic.
type Event struct {
	Message
	Partition uint32
	Offset    uint64
	StoredAt  time.Time

	turn *turn // only in a group
}

// textKeyBytesMax is the maximum length of a key in the text field of the protocol.
const textKeyBytesMax = 256

func toWire(message *Message) (*pb.Message, error) {
	headers, err := toWireHeaders(message.Headers)
	if err != nil {
		return nil, err
	}
	deliverAt, err := message.deliveryTime()
	if err != nil {
		return nil, err
	}
	wire := &pb.Message{
		Payload: message.Payload, NoPayload: message.NoPayload, Key: message.Key, Subject: message.Subject,
		Headers: headers, Id: message.ID, Type: message.Type, ContentType: message.ContentType,
		ContentEncoding: message.ContentEncoding, CorrelationId: message.CorrelationID, ReplyTo: message.ReplyTo,
		AppId: message.AppID, UserId: message.UserID, Traceparent: message.TraceParent, DedupId: message.DedupID,
		DeliverAt: toWireTime(deliverAt), ProducedAt: toWireTime(message.ProducedAt),
	}
	// Other keys need the newer binary field. Texts use the field that all brokers and clients support.
	if message.Key == "" && message.EmptyKey || len(message.Key) > textKeyBytesMax || !utf8.ValidString(message.Key) {
		wire.Key, wire.BinaryKey = "", []byte(message.Key)
	}
	if message.Priority != 0 {
		wire.Priority = &message.Priority
	}
	if message.TTL != 0 {
		wire.Ttl = durationpb.New(message.TTL)
	}
	if message.Origin != nil {
		wire.Origin = &pb.Origin{Protocol: message.Origin.Protocol, Header: message.Origin.Header}
	}
	return wire, nil
}

// deliveryTime returns DeliverAt, or the time at which a Delay that starts now ends.
func (message *Message) deliveryTime() (time.Time, error) {
	switch {
	case message.Delay == 0:
		return message.DeliverAt, nil
	case message.Delay < 0:
		return time.Time{}, errInvalid(fmt.Sprintf("Delay %v: must not be negative", message.Delay))
	case !message.DeliverAt.IsZero():
		return time.Time{}, errInvalid("a message has Delay or DeliverAt, not both")
	}
	return time.Now().Add(message.Delay), nil
}

func toWireTime(moment time.Time) *timestamppb.Timestamp {
	if moment.IsZero() {
		return nil
	}
	return timestamppb.New(moment)
}

func fromWireMessage(wire *pb.Message) Message {
	message := Message{
		Payload: wire.GetPayload(), NoPayload: wire.GetNoPayload(), Key: wire.GetKey(), Subject: wire.GetSubject(),
		Headers: fromWireHeaders(wire.GetHeaders()), ID: wire.GetId(), Type: wire.GetType(),
		ContentType: wire.GetContentType(), ContentEncoding: wire.GetContentEncoding(),
		CorrelationID: wire.GetCorrelationId(), ReplyTo: wire.GetReplyTo(), AppID: wire.GetAppId(),
		UserID: wire.GetUserId(), TraceParent: wire.GetTraceparent(), DedupID: wire.GetDedupId(),
		Priority: wire.GetPriority(), TTL: wire.GetTtl().AsDuration(),
		DeliverAt: fromWireTime(wire.GetDeliverAt()), ProducedAt: fromWireTime(wire.GetProducedAt()),
	}
	if key := wire.BinaryKey; key != nil {
		message.Key, message.EmptyKey = string(key), len(key) == 0
	}
	if origin := wire.GetOrigin(); origin != nil {
		message.Origin = &Origin{Protocol: origin.GetProtocol(), Header: origin.GetHeader()}
	}
	return message
}

func fromWireTime(wire *timestamppb.Timestamp) time.Time {
	if wire == nil {
		return time.Time{}
	}
	return wire.AsTime()
}

func fromWireDeath(wire *pb.Death) *Death {
	if wire == nil {
		return nil
	}
	return &Death{
		Queue: wire.GetQueue(), Offset: wire.GetOffset(), Reason: wire.GetReason().String(), Note: wire.GetNote(),
		Attempts: wire.GetAttempts(), At: wire.GetDiedAt().AsTime(), Count: wire.GetCount(),
	}
}
