package line

import (
	"bufio"
	"bytes"
	"errors"
	"strconv"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A message beyond a limit is reported with its id and the cause, and the next one is still read.
func TestOversizedMessageKeepsStreamOpen(t *testing.T) {
	many := map[string][]string{}
	for i := range bus.MaxHeaders + 1 {
		many["Unibus-"+strconv.Itoa(i)] = []string{"x"}
	}
	in := bufio.NewReader(bytes.NewReader(encodeFrames(t,
		Message{ID: 1, Data: make([]byte, MaxPayload+1)},
		Message{ID: 2, Header: many},
		Message{ID: 300, Data: make([]byte, 4*maxFrameSize)},
		Message{ID: 4, Topic: "abc", Data: []byte("next")},
	)))
	for _, want := range []LimitError{{1, "64 KiB"}, {2, "16 headers"}, {300, "64 KiB"}} {
		_, _, err := NextMessage(in)
		if got, ok := errors.AsType[*LimitError](err); !ok || got.ID != want.ID || !strings.Contains(got.Reason, want.Reason) {
			t.Fatalf("message %d: %v", want.ID, err)
		}
	}
	if m, size, err := NextMessage(in); err != nil || m.ID != 4 || size != 11 {
		t.Errorf("%+v in %d bytes, %v", m, size, err)
	}
}
