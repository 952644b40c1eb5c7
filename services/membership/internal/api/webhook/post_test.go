package webhook

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/services/membership/internal/api/throttle"
)

// openGate lets every request read its body.
type openGate struct{ Gate }

func (openGate) AcquireBodyReader() (func(), error) { return func() {}, nil }
func (openGate) MarkAuthenticated(bus.UserKey)      {}

// A hook that sends slowly holds no slot that the other hooks of its creator need. Half a message is not stored.
func TestSlowSenderHoldsNoSlot(t *testing.T) {
	handler := New(Config{ // with one slot for each creator
		Now: time.Now, MaxRequests: 4, LargeBodies: throttle.NewSemaphore("large messages", 2, 2),
	})
	speak := func(body io.Reader) Response {
		x := &Exchange{Writer: httptest.NewRecorder(), Request: httptest.NewRequest(http.MethodPost, PostPath, body), Gate: openGate{}}
		return handler.ingestMessage(x, &access.Access{User: record.User{Hook: &record.Hook{}}}, "t")
	}

	slow, sender := io.Pipe()
	ended := make(chan Response, 1)
	go func() { ended <- speak(slow) }()
	if _, err := io.WriteString(sender, "x"); err != nil { // returns when it is read
		t.Fatal(err)
	}
	if got := speak(strings.NewReader("")); got.Status != http.StatusBadRequest {
		t.Errorf("while another hook sends slowly, a hook gets %+v", got)
	}
	_ = sender.CloseWithError(io.ErrUnexpectedEOF)
	if got := <-ended; got != unavailableResponse {
		t.Errorf("half a message: %+v", got)
	}
}
