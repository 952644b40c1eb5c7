package rollout

import (
	"context"

	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/natsd/stream"
)

// sharedRecords lets the checks of one plan share a copy of the access records, because each copy loads every user.
type sharedRecords struct {
	openLive doctor.OpenLiveFunc
	live     *admin.Live // nil until a call of open has succeeded
}

// open returns records that include every change made before the call. Closing them has no effect.
func (s *sharedRecords) open(ctx context.Context, reach nodes.Reach) (*admin.Live, error) {
	if !s.catchUp(ctx) {
		s.close()
		var err error
		if s.live, err = s.openLive(ctx, reach); err != nil {
			return nil, err
		}
	}
	return admin.New(s.live.Config), nil
}

// catchUp brings the records up to date, and reports whether it could.
func (s *sharedRecords) catchUp(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, stream.WriteTimeout)
	defer cancel()
	return s.live != nil && s.live.View.Barrier(ctx) == nil
}

func (s *sharedRecords) close() {
	if s.live != nil {
		s.live.Close()
		s.live = nil
	}
}
