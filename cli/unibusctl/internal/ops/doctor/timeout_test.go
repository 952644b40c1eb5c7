package doctor

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/cli/unibusctl/internal/diag"
)

// The end of the time limit is reported as that, and hides no wrong response.
func TestTimeLimitIsNoDiagnosis(t *testing.T) {
	for name, tc := range map[string]struct {
		err         error
		isOutOfTime bool
		want        diag.Severity
		words       string
		timedOut    bool
	}{
		"the run ends":       {deliveryError(1, 3, context.DeadlineExceeded), true, diag.Unknown, "has run out", true},
		"a late violation":   {newViolation("ADMITTED"), true, diag.Critical, "ADMITTED", false},
		"only its own":       {deliveryError(1, 3, context.DeadlineExceeded), false, diag.Critical, "a route is missing or congested", true},
		"not even its own":   {deliveryError(0, 3, context.DeadlineExceeded), false, diag.Critical, "nodes: context deadline", true},
		"a lost connection":  {io.EOF, false, diag.Critical, "EOF", false},
		"a refused route":    {ignoreRejection(io.EOF), false, diag.OK, "fine", false},
		"an undecided route": {ignoreRejection(context.Canceled), true, diag.Unknown, "has run out", true},
	} {
		c := &checker{isOutOfTime: func() bool { return tc.isOutOfTime }}
		c.addOKOrError("n1", "room.across", "unibusctl status", "fine", tc.err)
		got := c.checks[0]
		namesFlag := strings.Contains(got.Hint, "--timeout")
		if got.Status != tc.want || !strings.Contains(got.Detail, tc.words) || got.TimedOut != tc.timedOut || namesFlag != tc.timedOut {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

// A test login that gets no answer fails its check, and the message says that the login didn't succeed.
func TestUnansweredLoginIsNoBreach(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close() //nolint:errcheck // nothing was sent
	c := &checker{isOutOfTime: func() bool { return false }}
	c.Now = time.Now
	c.checkConnectionRefused(&targetNode{name: "n1", natsURL: "tls://" + silent.Addr().String()}, "deny.anonymous", "", nats.Timeout(time.Millisecond))
	if got := c.checks[0]; got.Status != diag.Critical || !strings.Contains(fmt.Sprint(got), "it didn't get in") {
		t.Errorf("%+v", got)
	}
}
