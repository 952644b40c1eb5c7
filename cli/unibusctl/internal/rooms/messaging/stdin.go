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
	"golang.org/x/text/transform"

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

// readStdinLines reads stdin in a goroutine, so that the caller can select on other channels too. The channel is closed
// at EOF or when ctx is canceled; readErr then returns nil only if all input was read. A line longer than limit bytes
// carries its own error, and reading continues.
func (s *Session) readStdinLines(ctx context.Context, limit int) (lines <-chan stdinLine, readErr func() error) {
	out := make(chan stdinLine)
	var firstErr error
	go func() {
		defer close(out)

		in := bufio.NewReaderSize(decodeLines(s.Stdin()), 64<<10)
		for {
			line, err := readLine(in, limit)
			if err != nil && !errors.Is(err, io.EOF) { // the line may be incomplete
				firstErr = err
				return
			}
			if err != nil && line == (stdinLine{}) {
				return // end of input
			}

			select {
			case out <- line:
			case <-ctx.Done():
				return
			}
		}
	}()
	return out, func() error { return cmp.Or(ctx.Err(), firstErr) }
}

// decodeLines returns stdin without a leading byte order mark, and converted to UTF-8 if the mark says UTF-16. Any
// other input passes unchanged, even if it isn't valid UTF-8.
func decodeLines(stdin io.Reader) io.Reader {
	// The decoder waits for three bytes, which would hold back a first line such as "y\n" until the next one arrives.
	// No mark contains a newline, so such input needs no decoder.
	in := bufio.NewReader(stdin)
	for _, size := range []int{1, 2} {
		if head, err := in.Peek(size); err != nil || head[size-1] == '\n' {
			return in
		}
	}
	return transform.NewReader(in, unicode.BOMOverride(transform.Nop))
}

// readLine reads one line and removes its line ending. A line longer than limit bytes is consumed, and returned as a
// stdinLine with an error instead of text. The second result is io.EOF at the end of the input.
func readLine(in *bufio.Reader, limit int) (stdinLine, error) {
	var line []byte
	isTooLong := false
	for {
		part, err := in.ReadSlice('\n')
		isTooLong = isTooLong || len(line)+len(part) > limit+len("\r\n")
		if !isTooLong {
			line = append(line, part...)
		}
		if errors.Is(err, bufio.ErrBufferFull) {
			continue
		}

		line, hadNewline := bytes.CutSuffix(line, []byte("\n"))
		if hadNewline { // EOF after a newline is reported by the next call
			err = nil
		}
		line = bytes.TrimSuffix(line, []byte("\r"))

		if isTooLong || len(line) > limit {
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
	Data    nonNull[[]byte]     `json:"data" doc:"A binary payload, instead of text."`
	Text    nonNull[string]     `json:"text"`
	ID      string              `json:"id" doc:"An optional ID, for deduplication."`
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

// parseOutgoing parses one JSON input line, such as {"room":"ops","text":"disk full"}, into out. It returns the room
// that the line names, if any.
//
// A line may have just a topic, as a signal without content. out.Data is then nil.
func parseOutgoing(line string, lineNumber int, out *client.OutgoingMessage) (bus.RoomID, error) {
	var in outgoingLine

	// The decoder takes a destination, and separately the part of it that holds the text and data. Other callers decode
	// into a larger struct. Here both are the same.
	if err := decodeStrictly(line, &in /* destination */, &in /* part with text and data */); err != nil {
		return in.Room, bus.E(bus.Invalid, "stdin line %d is not a valid JSON message: %w", lineNumber, err).WithHint(exampleLine)
	}
	return in.Room, in.copyTo(out)
}

// decodeStrictly decodes one JSON input line into the struct that dest points to. It rejects invalid UTF-8, unknown
// fields, trailing input, and "text" and "data" fields that disagree.
//
// For that last check, message must point to the outgoingLine within dest. A call looks like decodeStrictly(line, &v,
// &v.outgoingLine).
func decodeStrictly(line string, dest any, message *outgoingLine) error {
	decoder := json.NewDecoder(strings.NewReader(line))
	decoder.DisallowUnknownFields()
	err := decoder.Decode(dest)

	// Report the first problem that applies. The first two come before the decoder's own error: the decoder accepts
	// invalid UTF-8, and describes a cut-off line only as "EOF".
	switch {
	case !utf8.ValidString(line):
		err = errors.New("it is not in UTF-8")
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		err = errors.New("it ends too early")
	case err != nil: // any other decoding error is returned as it is
	case decoder.More():
		err = errors.New("something follows the first object on this line: write each JSON message on a separate line")
	case message.Text.present && message.Data.present && message.Text.value != string(message.Data.value):
		err = errors.New("text and data differ")
	}
	return err
}

// copyTo copies the input line's payload, ID and headers to out, and also its topic if it has one. It rejects a line
// with neither a payload nor a topic.
func (l *outgoingLine) copyTo(out *client.OutgoingMessage) error {
	if !l.Text.present && !l.Data.present && l.Topic == "" {
		return errNoText
	}

	if l.Topic != "" {
		out.Topic = l.Topic
	}
	out.Data = l.Data.value
	out.ID = l.ID
	if l.Text.present {
		out.Data = []byte(l.Text.value)
	}

	for _, h := range l.Headers {
		if out.Header == nil {
			out.Header = nats.Header{}
		}
		out.Header[h.Name] = []string{h.Value}
	}
	return nil
}
