package millrace

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"
)

func TestAMessageSurvivesItsEncoding(test *testing.T) {
	now := time.Date(2026, 1, 31, 9, 30, 0, 5, time.UTC)
	for _, message := range []Message{
		{},
		{Key: "c7", Payload: []byte("x")},
		{Key: strings.Repeat("k", 257)},
		{Key: "\xff"},
		{EmptyKey: true, NoPayload: true},
		{TTL: time.Second, Priority: 9, DeliverAt: now, ProducedAt: now, Origin: &Origin{Protocol: "mqtt"}},
		{Headers: []Header{{"a", nil}, {"b", []any{}}, {"c", []Header{{"c", []any{nil, now, []byte{1}}}}}}},
	} {
		wire, err := toWire(&message)
		if err != nil {
			test.Fatal(err)
		}
		if got := fromWireMessage(wire); !reflect.DeepEqual(got, message) {
			test.Errorf("%#v instead of %#v", got, message)
		}
		isOld := message.Key == "c7" || reflect.DeepEqual(message, Message{}) || message.Headers != nil
		if field := newerField(wire); (field == "") != isOld {
			test.Errorf("%#v: %q", message, field)
		}
	}
}

func TestAHeaderOfAnotherTypeIsNamed(test *testing.T) {
	_, err := toWire(&Message{Headers: []Header{{"total", []any{uint8(1)}}}})
	if got := fmt.Sprint(err); !strings.Contains(got, `"total"`) || !strings.Contains(got, "uint8") {
		test.Error(got)
	}
}
