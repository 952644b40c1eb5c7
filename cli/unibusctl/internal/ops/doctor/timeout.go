package doctor

import (
	"context"
	"errors"
	"time"

	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// WithTimeout returns a context for the checks that ends after [Timeout], or a longer o.Reach.Timeout. The time in which
// o.Live loads the records is not counted, because it grows with the cluster and has its own limit.
func (o *Options) WithTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	limit := max(Timeout, o.Reach.Timeout)
	end := time.Now().Add(limit)
	timer := time.AfterFunc(limit, cancel)
	open := o.Live
	o.Live = func(ctx context.Context, reach nodes.Reach) (*admin.Live, error) {
		if timer.Stop() {
			defer timer.Reset(time.Until(end))
		}
		return open(ctx, reach)
	}
	return ctx, func() { timer.Stop(); cancel() }
}

// stepTimeout returns the time limit of one step of a check. It grows with the distance to the cluster, and with --timeout.
func (c *checker) stepTimeout(nearby time.Duration) time.Duration {
	return c.Reach.StepTimeout(nearby) + nodes.RoundTripsPerStep*time.Duration(c.roundTrip.Load())
}

// violationError is a wrong response, which no lack of time explains.
type violationError struct{ error }

func (v violationError) Unwrap() error { return v.error }

func newViolation(what string) error { return violationError{errors.New(what)} }

// errSilent begins the error of a NATS server or an API from which nothing has come.
var errSilent = errors.New("does not answer")

// addResult records a check as OK, with the detail ok, if err is nil, and otherwise as a critical error.
func (c *checker) addResult(node, check, next, ok string, err error) {
	if err != nil {
		c.addError(term.Critical, node, check, next, err)
		return
	}
	c.addCheck(term.OK, node, check, "", "%s", ok)
}

// addError records a check that has failed with err. A request that was cut short by the end of the run says nothing about
// the cluster. One that has had its whole time keeps the severity s, because a frozen node looks like that.
func (c *checker) addError(s term.Severity, node, check, next string, err error) {
	result := Check{Status: s, Node: node, Name: check, Hint: next, IsSilent: errors.Is(err, errSilent)}
	detail := term.ErrorText(err)
	switch {
	case errors.As(err, new(violationError)):
	case c.isOutOfTime():
		result.Status = term.Unknown
		result.IsSilent = false
		detail = term.Textf("no answer in time: the time limit of all checks has run out")
		result.Hint = "a longer --timeout"
		result.TimedOut = true
	case nodes.IsTimeout(err):
		detail = term.Textf("%s (no answer in time)", detail)
		result.Hint += "; " + nodes.SlowLinkHint
		result.TimedOut = true
	}
	result.Detail = detail.Released
	result.Reworded = detail.Reworded
	c.add(result)
}
