package doctor

import (
	"context"
	"errors"
	"time"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/control/admin"
)

// ApplyTimeLimit returns a context for the checks that is canceled after [Timeout], or after o.Reach.Timeout if that is
// longer.
//
// Loading the cluster's records doesn't count toward that limit, because it takes longer in a large cluster, and has a
// limit of its own. To arrange that, this replaces o.Live, the function that loads them.
func (o *Options) ApplyTimeLimit(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	limit := max(Timeout, o.Reach.Timeout)
	deadline := time.Now().Add(limit)
	timer := time.AfterFunc(limit, cancel)

	// Pause the timer for as long as the original o.Live runs.
	openLive := o.Live
	o.Live = func(ctx context.Context, reach nodes.Reach) (*admin.Live, error) {
		if timer.Stop() { // false if the time is already up
			// defer evaluates its arguments at once. So if 8 seconds are left now, the timer restarts with 8 seconds
			// after the load.
			defer timer.Reset(time.Until(deadline))
		}
		return openLive(ctx, reach)
	}
	return ctx, func() { timer.Stop(); cancel() }
}

// stepTimeout returns the time limit for one step of a check. It extends base, the limit on a fast network, for the
// round-trip time to the cluster and for --timeout.
func (c *checker) stepTimeout(base time.Duration) time.Duration {
	return c.Reach.StepTimeout(base) + nodes.RoundTripsPerStep*time.Duration(c.roundTrip.Load())
}

// violationError is a wrong response from the cluster, which a timeout can't explain.
type violationError struct{ error }

func (v violationError) Unwrap() error { return v.error }

func newViolation(what string) error { return violationError{errors.New(what)} }

// errNoResponse is wrapped by the error for a NATS server or API that hasn't responded at all.
var errNoResponse = errors.New("does not answer")

// addOKOrError records a check as OK, with okDetail, if err is nil, and otherwise as a critical error.
func (c *checker) addOKOrError(node, check, hint, okDetail string, err error) {
	if err != nil {
		c.addError(diag.Critical, node, check, hint, err)
		return
	}
	c.addCheck(diag.OK, node, check, "", "%s", okDetail)
}

// addError records a check that has failed with err. If the whole run is out of time, the check is recorded as unknown
// instead, because a request that was cut short says nothing about the cluster.
func (c *checker) addError(severity diag.Severity, node, check, hint string, err error) {
	result := Check{Status: severity, Node: node, Name: check, Detail: err.Error(), Hint: hint, IsSilent: errors.Is(err, errNoResponse)}

	switch {
	case errors.As(err, new(violationError)): // a wrong response counts, however late it is
	case c.isOutOfTime():
		result.Status = diag.Unknown
		result.IsSilent = false
		result.Detail = "no answer in time: the time limit of all checks has run out"
		result.Hint = "a longer --timeout"
		result.TimedOut = true
	case nodes.IsTimeout(err):
		// The request had its full time. Keep the severity, because this is what a frozen node looks like.
		result.Detail += " (no answer in time)"
		result.Hint += "; " + nodes.SlowLinkHint
		result.TimedOut = true
	}

	c.add(result)
}
