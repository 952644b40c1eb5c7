package doctor

import (
	"context"
	"time"

	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/nodes"
)

// WithTimeout returns a context for the checks that ends after [Timeout]. The time in which o.Live loads the records is
// not counted, because it grows with the cluster and has its own limit.
func (o *Options) WithTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	end := time.Now().Add(Timeout)
	timer := time.AfterFunc(Timeout, cancel)
	open := o.Live
	o.Live = func(ctx context.Context, reach nodes.Reach) (*admin.Live, error) {
		if timer.Stop() {
			defer timer.Reset(time.Until(end))
		}
		return open(ctx, reach)
	}
	return ctx, func() { timer.Stop(); cancel() }
}
