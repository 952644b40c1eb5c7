package messaging

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/nats-io/nats.go"
	"golang.org/x/text/encoding/unicode"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// maxJSONLine is the maximum length of a JSON input line. It fits the largest message even if every character is escaped.
const maxJSONLine = 6*MaxMessageSize + 64<<10

// stdinLine is one line of stdin, without its line ending.
type stdinLine struct {
	text string
	err  error // the line is too long, and text is empty
}

// readStdinLines reads stdin in a goroutine, so that the caller can select on other channels too. The channel is
// closed at EOF or when ctx ends; readErr then returns nil only if all input was read. A line longer than limit
// bytes carries its own error, and reading continues.
func (s *Session) readStdinLines(ctx context.Context, limit int) (lines <-chan stdinLine, readErr func() error) {
	out := make(chan stdinLine)
	var failed error
	go func() {
		defer close(out)
		in := stripBOM(bufio.NewReaderSize(s.Stdin(), 64<<10))
		for {
			line, err := readLine(in, limit)
			if err != nil && !errors.Is(err, io.EOF) { // the line may be incomplete
				failed = err
				return
			}
			if err != nil && line == (stdinLine{}) {
				return
			}
			select {
			case out <- line:
			case <-ctx.Done():
				return
			}
		}
	}()
	return out, func() error { return cmp.Or(ctx.Err(), failed) }
}

// stripBOM removes a leading byte order mark, which is not part of the first message. It also decodes UTF-16,
// which Notepad and PowerShell write.
func stripBOM(in *bufio.Reader) *bufio.Reader {
	first, _ := in.Peek(1) // a short first line must not wait for the next one
	if len(first) == 0 || first[0] < 0xef {
		return in
	}
	if mark, _ := in.Peek(len("\uFEFF")); string(mark) == "\uFEFF" {
		_, _ = in.Discard(len(mark))
	} else if strings.HasPrefix(string(mark), "\xff\xfe") || strings.HasPrefix(string(mark), "\xfe\xff") {
		return bufio.NewReaderSize(unicode.UTF16(unicode.LittleEndian, unicode.ExpectBOM).NewDecoder().Reader(in), 64<<10)
	}
	return in
}

// readLine reads one line. After the last one, the error is io.EOF.
func readLine(in *bufio.Reader, limit int) (stdinLine, error) {
	var line []byte
	long := false
	for {
		part, err := in.ReadSlice('\n')
		long = long || len(line)+len(part) > limit+len("\r\n")
		if !long {
			line = append(line, part...)
		}
		if errors.Is(err, bufio.ErrBufferFull) {
			continue
		}
		line, readErr := bytes.CutSuffix(line, []byte("\n"))
		if readErr { // EOF after a newline is reported by the next call
			err = nil
		}
		line = bytes.TrimSuffix(line, []byte("\r"))
		if long || len(line) > limit {
			return stdinLine{err: bus.E(bus.Invalid, "the line is longer than %d KiB, and was not sent",
				limit>>10).WithHint("unibusctl room put ROOM FILE stores it as a file")}, err
		}
		return stdinLine{text: string(line)}, err
	}
}

// outgoingLine is a message to send, as one line of JSON.
type outgoingLine struct {
	Room    bus.RoomID          `json:"room"`
	Topic   string              `json:"topic"`
	Data    nonNull[[]byte]     `json:"data"`
	Text    nonNull[string]     `json:"text"`
	ID      string              `json:"id"`
	Headers []bus.MessageHeader `json:"headers"`
}

// nonNull is an optional JSON field that rejects null, so that a script's missing value does not publish an
// empty message.
type nonNull[T any] struct {
	value   T
	present bool
}

func (n *nonNull[T]) UnmarshalJSON(b []byte) error {
	if string(b) == "null" {
		return errors.New("the JSON fields text and data cannot be null")
	}
	n.present = true
	return json.Unmarshal(b, &n.value)
}

// errNoText is the error for an input line that has neither text nor data, and so would send an empty message by accident.
var errNoText = bus.E(bus.Invalid, "a line of stdin has neither text nor data as a JSON field, so there is no message to send").
	WithHint(`{"room":"ops","text":"disk full"}, or "text":"" for an empty message`)

const exampleLine = `{"room":"ops","topic":"log.n1","text":"disk full"}`

// parseOutgoing parses one JSON input line into o, and returns the room that the line names, if any. o.Data is nil if the line
// has neither text nor data. Such a line must at least name a topic; programs use `room pipe` to send signals without content.
func parseOutgoing(line string, number int, o *client.OutgoingMessage) (bus.RoomID, error) {
	var in outgoingLine
	if err := decodeOutgoing(line, &in, &in); err != nil {
		return in.Room, bus.E(bus.Invalid, "stdin line %d is not a valid JSON message: %w", number, err).WithHint(exampleLine)
	}
	return in.Room, in.copyTo(o)
}

// decodeOutgoing decodes one JSON line into document, rejecting unknown fields. in must point to document itself or to the
// outgoingLine embedded in it.
func decodeOutgoing(line string, document any, in *outgoingLine) error {
	d := json.NewDecoder(strings.NewReader(line))
	d.DisallowUnknownFields()
	err := d.Decode(document)
	switch {
	case !utf8.ValidString(line):
		err = errors.New("it is not in UTF-8")
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		err = errors.New("it ends too early")
	case err != nil:
	case d.More():
		err = errors.New("something follows the first object on this line: write each JSON message on a separate line")
	case in.Text.present && in.Data.present && in.Text.value != string(in.Data.value):
		err = errors.New("text and data differ")
	}
	return err
}

// copyTo copies the fields that are present in the input line to o.
func (l *outgoingLine) copyTo(o *client.OutgoingMessage) error {
	if !l.Text.present && !l.Data.present && l.Topic == "" {
		return errNoText
	}
	if l.Topic != "" {
		o.Topic = l.Topic
	}
	o.Data = l.Data.value
	o.ID = l.ID
	if l.Text.present {
		o.Data = []byte(l.Text.value)
	}
	for _, h := range l.Headers {
		if o.Header == nil {
			o.Header = nats.Header{}
		}
		o.Header[h.Name] = []string{h.Value}
	}
	return nil
}
