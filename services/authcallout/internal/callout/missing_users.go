package callout

import (
	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/sys"
)

// This file keeps the applications of a lost cluster reconnecting until its users are restored. Most applications would
// stop permanently if they were rejected.

// ProbeName is the name of the connections with which an auth service checks at its start that an unknown key is
// rejected.
const ProbeName = "unibus-authcallout probe"

// restoreNoticeTTL is how long after its last notice a restore counts as running. That also covers a View which lags behind it.
const restoreNoticeTTL = 5 * sys.RestoreNoticeInterval

func (s *Service) handleRestoreNotice(*nats.Msg) {
	now := s.cfg.Now()
	s.lastRestoreNotice.Store(&now)
}

// userRecordStatus says whether users may still be missing from the records, because the cluster is empty or a restore is running.
type userRecordStatus struct {
	isEmpty     bool
	isRestoring bool
}

// decideUnknown returns the outcome of a login whose key or token belongs to no known user. Normally that is rejection,
// the outcome that the caller has prepared. But while the user records are empty or being restored, the user may yet
// appear. The connection is then closed without a rejection, so that the client keeps retrying. It is a pure function.
func decideUnknown(rejection outcome, clientName string, records userRecordStatus) outcome {
	switch {
	case clientName == ProbeName || clientName == doctorName:
		// unibus's own test logins check for the rejection, and so always get it. Anybody may use their names, but
		// gains only a rejection.
		return rejection
	case records.isEmpty:
		return closeOutcome("no_users", nil)
	case records.isRestoring:
		return closeOutcome("restoring", nil)
	}
	return rejection
}

// rejectOrCloseUnknown returns rejection for a client with an unknown credential. If the cluster has no users yet or is
// being restored, it returns an outcome that makes the client retry instead: see decideUnknown.
func (s *Service) rejectOrCloseUnknown(authReq *authRequest, rejection outcome) outcome {
	lastNotice := s.lastRestoreNotice.Load()
	return decideUnknown(rejection, authReq.clientName, userRecordStatus{
		isEmpty:     s.view.State().UserRecordCount() == 0,
		isRestoring: lastNotice != nil && s.cfg.Now().Sub(*lastNotice) < restoreNoticeTTL,
	})
}
