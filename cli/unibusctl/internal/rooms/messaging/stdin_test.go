package messaging

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Each line of stdin arrives whole or is rejected, and an overlong line does not affect the others.
func TestStdinLines(t *testing.T) {
	const limit = 100
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		var in strings.Builder
		var want []string
		for range random.IntN(8) {
			line := strings.Repeat("\u00e4", random.IntN(80))
			if want = append(want, line); len(line) > limit {
				want[len(want)-1] = "too long"
			}
			in.WriteString(line + []string{"\n", "\r\n"}[random.IntN(2)])
		}
		if random.IntN(2) == 0 { // the last line may lack a newline
			in.WriteString("end")
			want = append(want, "end")
		}
		mark := []string{"", "\ufeff"}[random.IntN(2)]
		session := &Session{Console: &term.Console{In: strings.NewReader(mark + in.String())}}
		lines, readErr := session.readStdinLines(t.Context(), limit)
		var got []string
		for l := range lines {
			if l.err != nil {
				l.text = "too long"
			}
			got = append(got, l.text)
		}
		if err := readErr(); err != nil || !slices.Equal(got, want) {
			t.Fatalf("%q: %q, %v, want %q", mark+in.String(), got, err, want)
		}
	}
}

// Notepad and PowerShell save UTF-16.
func TestStdinInUTF16(t *testing.T) {
	for name, in := range map[string]string{
		"little endian": "\xff\xfeh\x00i\x00\r\x00\n\x00\xe4\x00",
		"big endian":    "\xfe\xff\x00h\x00i\x00\n\x00\xe4",
	} {
		session := &Session{Console: &term.Console{In: strings.NewReader(in)}}
		lines, readErr := session.readStdinLines(t.Context(), MaxMessageSize)
		first, second := <-lines, <-lines
		if _, more := <-lines; first.text != "hi" || second.text != "\u00e4" || more || readErr() != nil {
			t.Errorf("%s: %q, %q, %v", name, first.text, second.text, readErr())
		}
	}
}

// Messages are bytes, so the decoder must not replace those that aren't UTF-8.
func TestStdinKeepsInvalidUTF8(t *testing.T) {
	for _, mark := range []string{"", "\ufeff"} {
		for _, want := range []string{"\xff", "\xef\xbb", "caf\xe9 \xc3\x28 \xff\xfe", "h\x00i\x00"} {
			session := &Session{Console: &term.Console{In: strings.NewReader(mark + want + "\n")}}
			lines, readErr := session.readStdinLines(t.Context(), MaxMessageSize)
			got := <-lines
			if _, more := <-lines; got.text != want || more || readErr() != nil {
				t.Errorf("%q: got %q, %v", mark+want, got.text, readErr())
			}
		}
	}
}

// A line is delivered while stdin is still open, even if it is shorter than a byte order mark.
func TestShortFirstLineIsNotHeldBack(t *testing.T) {
	for _, want := range []string{"", "y", "\xff", "ok"} {
		synctest.Test(t, func(t *testing.T) {
			stdin, keyboard := io.Pipe()
			defer func() { _ = keyboard.Close() }()
			session := &Session{Console: &term.Console{In: stdin}}
			lines, _ := session.readStdinLines(t.Context(), MaxMessageSize)
			for _, b := range []byte(want + "\n") {
				if _, err := keyboard.Write([]byte{b}); err != nil {
					t.Fatal(err)
				}
			}

			synctest.Wait()
			select {
			case got := <-lines:
				if got.text != want {
					t.Errorf("got %q, want %q", got.text, want)
				}
			default:
				t.Errorf("%q is held back", want)
			}
		})
	}
}

func TestReadLineLongerThanBuffer(t *testing.T) {
	in := bufio.NewReaderSize(strings.NewReader(strings.Repeat("x", 5000)+"\nafter"), 16)
	if l, err := readLine(in, 4999); l.err == nil || err != nil {
		t.Errorf("%v, %v", l.err, err)
	}
	if l, err := readLine(in, 4999); l.text != "after" || err != io.EOF { //nolint:errorlint // as documented
		t.Errorf("%q, %v", l.text, err)
	}
}

// A JSON line is parsed into exactly one message, or rejected.
func TestParseOutgoing(t *testing.T) {
	for line, want := range map[string]string{
		`{"room":"ops","text":"hi"}`:                         "ops  hi",
		`{"room":"ops","topic":"a.b","data":"aGk="}`:         "ops a.b hi",
		`{"room":"ops","text":""}`:                           "ops  ",
		`{"room":"ops","topic":"alive"}`:                     "ops alive ",
		`{"text":"hi","data":"aGk="} ` + "\t":                "  hi",
		`{"room":"ops","text":"a"}{"room":"ops","text":"b"}`: "",
		`{"room":"ops","text":"a"} b`:                        "",
		`{"room":"ops","text":null}`:                         "",
		`{"room":"ops","data":null}`:                         "",
		`{"text":"hi","data":"aG8="}`:                        "",
		"{\"text\":\"St\xf6rung\"}":                          "",
		`{"room":"ops"}`:                                     "",
		`{}`:                                                 "",
		`null`:                                               "",
		`{"txt":"hi"}`:                                       "",
		`{"text":"hi"`:                                       "",
		``:                                                   "",
	} {
		var o client.OutgoingMessage
		room, err := parseOutgoing(line, 1, &o)
		if got := fmt.Sprintf("%s %s %s", room, o.Topic, o.Data); (err == nil && got != want) || (err != nil) != (want == "") {
			t.Errorf("%s: %q, %v", line, got, err)
		}
		if want == "" && bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%s: %v", line, err)
		}
	}
}

// The example in the hint is itself a line that room pipe accepts.
func TestParseOutgoingHintIsValidInput(t *testing.T) {
	_, err := parseOutgoing("hi", 12, new(client.OutgoingMessage))
	if err == nil || !strings.HasPrefix(err.Error(), "stdin line 12 is not a valid JSON message: ") {
		t.Error(err)
	}
	var e *bus.Error
	if e, _ = err.(*bus.Error); e == nil || !json.Valid([]byte(e.Hint)) { //nolint:errorlint // as outgoing makes it
		t.Fatal(err)
	}
	if room, err := parseOutgoing(e.Hint, 1, new(client.OutgoingMessage)); err != nil || room == "" {
		t.Errorf("%s: room %q, %v", e.Hint, room, err)
	}
}

// Cancellation between two lines is reported as an error, not as the end of stdin.
func TestInterruptedBetweenLines(t *testing.T) {
	session := &Session{Console: &term.Console{In: strings.NewReader("one\ntwo\n")}}
	ctx, cancel := context.WithCancel(t.Context())
	lines, readErr := session.readStdinLines(ctx, MaxMessageSize)
	<-lines
	cancel()
	for range lines {
	}
	if err := readErr(); err == nil {
		t.Error("the lines end without an error")
	}
}
