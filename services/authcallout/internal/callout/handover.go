package callout

import (
	"github.com/nats-io/jwt/v2"

	"unibus.internal/services/authcallout/internal/handover"
)

// This file admits this process itself to the system account, so that it can move the metadata leader. No other key
// gets there through the auth service.

// isHandoverLogin reports whether the client has proved that it has this process's handover key.
func (s *Service) isHandoverLogin(identity Request) bool {
	// A token proves nothing about a key, because an admin can register any public key and give that user a token.
	hasSigned := identity.tokenID == "" && identity.workload.ID == ""
	return s.cfg.HandoverKey != "" && hasSigned && identity.User.NKey() == s.cfg.HandoverKey
}

// replyToHandover admits the handover key, with permission only to make the metadata leader step down.
func (s *Service) replyToHandover(job authJob, authReq *authRequest, identity Request) {
	permissions := jwt.Permissions{
		Pub: jwt.Permission{Allow: []string{handover.StepDownSubject}},
		Sub: jwt.Permission{Allow: []string{handover.InboxPrefix + ".>"}},
	}
	s.admitWithoutUser(job, authReq, identity, backupLogin{"SYS", permissions}, outcome{allow: true, reason: "handover"})
}
