// A client of MQTT 5 with only what the loads need. It reads packets in place and writes many in
// one call, because a client library would take more processor time than the broker.

package main

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"
)

// The first byte of each packet that is used here, without the flags of PUBLISH.
const (
	kindConnect    = 0x10
	kindConnAck    = 0x20
	kindPublish    = 0x30
	kindPubAck     = 0x40
	kindSubscribe  = 0x82
	kindSubAck     = 0x90
	kindPingReq    = 0xc0
	kindDisconnect = 0xe0
)

const (
	propertySessionExpiry  = 0x11
	propertyKeepAlive      = 0x13
	propertyReceiveMaximum = 0x21
	propertyUser           = 0x26
	// Reason codes from this one on are refusals.
	firstRefusal = 0x80
	// How long a lasting session stays, in seconds: longer than any run.
	sessionExpiry = 4 * 3600
	// Time limit for connecting and subscribing, which takes long when thousands do it at once.
	setupLimit = 5 * time.Minute
)

// Sizes of the properties of CONNACK that are numbers. The others are texts or bytes.
var propertyBytes = map[byte]int{
	0x11: 4, 0x13: 2, 0x21: 2, 0x22: 2, 0x24: 1, 0x25: 1, 0x27: 4, 0x28: 1, 0x29: 1, 0x2a: 1,
}

// A session says how a client connects.
type session struct {
	server, id string
	isLasting  bool
	// Seconds; 0 for none.
	keepAlive      uint16
	receiveMaximum uint16
	readBytes      int
}

type client struct {
	socket    *net.TCPConn
	reader    *bufio.Reader
	isResumed bool
	// As the server has granted them.
	keepAlive      time.Duration
	receiveMaximum int
}

func appendText(to []byte, text string) []byte {
	return append(binary.BigEndian.AppendUint16(to, uint16(len(text))), text...)
}

// MQTT's variable byte integer is the varint of encoding/binary.
func appendPacket(to []byte, first byte, body []byte) []byte {
	return append(binary.AppendUvarint(append(to, first), uint64(len(body))), body...)
}

func (s session) connectPacket() []byte {
	flags := byte(0x02)
	properties := binary.BigEndian.AppendUint16([]byte{propertyReceiveMaximum}, s.receiveMaximum)
	if s.isLasting {
		flags = 0
		properties = append(properties, propertySessionExpiry)
		properties = binary.BigEndian.AppendUint32(properties, sessionExpiry)
	}
	body := binary.BigEndian.AppendUint16(append(appendText(nil, "MQTT"), 5, flags), s.keepAlive)
	body = append(append(body, byte(len(properties))), properties...)
	return appendPacket(nil, kindConnect, appendText(body, s.id))
}

// connect returns a client after its CONNACK.
func (s session) connect() (*client, error) {
	socket, err := net.DialTimeout("tcp", s.server, setupLimit)
	if err != nil {
		return nil, err
	}
	c := &client{
		socket:         socket.(*net.TCPConn),
		reader:         bufio.NewReaderSize(socket, s.readBytes),
		keepAlive:      time.Duration(s.keepAlive) * time.Second,
		receiveMaximum: 65535,
	}
	body, err := c.call(s.connectPacket(), kindConnAck)
	if err == nil {
		err = c.readConnAck(body)
	}
	if err != nil {
		c.drop()
		return nil, fmt.Errorf("CONNECT: %w", err)
	}
	return c, nil
}

func (c *client) readConnAck(body []byte) error {
	if len(body) < 3 || body[1] >= firstRefusal {
		return fmt.Errorf("refused: %q", body)
	}
	c.isResumed = body[0]&1 == 1
	_, skipped := binary.Uvarint(body[2:])
	for rest := body[2+skipped:]; len(rest) > 0; {
		id, value := rest[0], rest[1:]
		size, isNumber := propertyBytes[id]
		if !isNumber {
			size = 2 + int(binary.BigEndian.Uint16(value))
		}
		switch id {
		case propertyUser:
			size += 2 + int(binary.BigEndian.Uint16(value[size:]))
		case propertyKeepAlive:
			c.keepAlive = time.Duration(binary.BigEndian.Uint16(value)) * time.Second
		case propertyReceiveMaximum:
			c.receiveMaximum = int(binary.BigEndian.Uint16(value))
		}
		rest = value[size:]
	}
	return nil
}

// subscribe fails unless the server grants the QoS that is asked for.
func (c *client) subscribe(filter string, qos byte) error {
	request := append(appendText([]byte{0, 1, 0}, filter), qos)
	body, err := c.call(appendPacket(nil, kindSubscribe, request), kindSubAck)
	if err != nil {
		return fmt.Errorf("SUBSCRIBE: %w", err)
	}
	if len(body) < 4 || body[len(body)-1] != qos {
		return fmt.Errorf("SUBSCRIBE: refused: %q", body)
	}
	return nil
}

func (c *client) call(request []byte, wanted byte) ([]byte, error) {
	if err := c.socket.SetReadDeadline(time.Now().Add(setupLimit)); err != nil {
		return nil, err
	}
	if _, err := c.socket.Write(request); err != nil {
		return nil, err
	}
	first, body, err := c.read()
	if err != nil {
		return nil, err
	}
	if first != wanted {
		return nil, fmt.Errorf("want packet %#x, got %#x %q", wanted, first, body)
	}
	return body, c.socket.SetReadDeadline(time.Time{})
}

// read returns the first byte and the body of a packet. The body is valid until the next call.
func (c *client) read() (byte, []byte, error) {
	first, err := c.reader.ReadByte()
	if err != nil {
		return 0, nil, err
	}
	length, err := binary.ReadUvarint(c.reader)
	if err != nil {
		return 0, nil, err
	}
	body, err := c.reader.Peek(int(length))
	if errors.Is(err, bufio.ErrBufferFull) {
		body = make([]byte, length)
		_, err = io.ReadFull(c.reader, body)
	} else if err == nil {
		_, err = c.reader.Discard(len(body))
	}
	if err == nil && first == kindDisconnect {
		err = fmt.Errorf("DISCONNECT: %q", body)
	}
	return first, body, err
}

// ping keeps the connection alive until it is closed. It returns at once without a keep-alive.
func (c *client) ping() {
	if c.keepAlive == 0 {
		return
	}
	time.AfterFunc(c.keepAlive, func() {
		if _, err := c.socket.Write([]byte{kindPingReq, 0}); err == nil {
			c.ping()
		}
	})
}

// leave disconnects, and waits until the server has closed the connection. If the client closed
// first, its port would stay in TIME_WAIT.
func (c *client) leave() error {
	defer c.drop()
	if _, err := c.socket.Write([]byte{kindDisconnect, 0}); err != nil {
		return err
	}
	if err := c.socket.SetReadDeadline(time.Now().Add(setupLimit)); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, c.reader)
	return err
}

// drop resets the connection, so that its port is free at once.
func (c *client) drop() {
	_ = c.socket.SetLinger(0)
	_ = c.socket.Close()
}
