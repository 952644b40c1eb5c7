package callout

import (
	"github.com/nats-io/nats.go"

	"unibus.internal/bus/sys"
)

// This file keeps the programs of a lost cluster reconnecting until its users are restored. Most programs would
// stop for good if they were refused.

// ProbeName is the name of the connections with which an auth service checks at its start that an unknown key is refused.
const ProbeName = "unibus-authcallout probe"

// restoreNoticeTTL is how long after its last notice a restore counts as running. That also covers a View which lags behind it.
const restoreNoticeTTL = 5 * sys.RestoreNoticeInterval

func (s *Service) handleRestoreNotice(*nats.Msg) {
	now := s.cfg.Now()
	s.lastRestoreNotice.Store(&now)
}

// userSupply says whether users may still be missing from the records, because the cluster is empty or a restore is running.
type userSupply struct {
	isEmpty     bool
	isRestoring bool
}

// decideUnknown decides about a key or login token that no record has, given the refusal that it normally gets. The probes of
// unibus test that refusal, and so always get it. Anybody may use a probe's name, but gains only a refusal. It is a pure function.
func decideUnknown(refusal outcome, clientName string, users userSupply) outcome {
	switch {
	case clientName == ProbeName || clientName == doctorName:
		return refusal
	case users.isEmpty:
		return closeOutcome("no_users", nil)
	case users.isRestoring:
		return closeOutcome("restoring", nil)
	}
	return refusal
}

// refuseOrCloseUnknown applies decideUnknown to the present state.
func (s *Service) refuseOrCloseUnknown(c *authRequest, refusal outcome) outcome {
	noticed := s.lastRestoreNotice.Load()
	return decideUnknown(refusal, c.clientName, userSupply{
		isEmpty:     s.view.State().UserRecordCount() == 0,
		isRestoring: noticed != nil && s.cfg.Now().Sub(*noticed) < restoreNoticeTTL,
	})
}
