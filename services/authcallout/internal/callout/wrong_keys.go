package callout

import (
	"errors"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/health/condition"
)

// errWrongKeys means that the auth_callout block of the requesting server names other keys than this service has.
var errWrongKeys = errors.New("the server and this service have different callout keys")

// openRequest decrypts and verifies an authorization request. If that fails because of the server's keys, it tells the
// membership service of the server's node, which can't otherwise distinguish that from an overloaded auth service.
func (s *Service) openRequest(msg *nats.Msg) (*authRequest, error) {
	authReq, err := s.decoder.open(msg)
	if errors.Is(err, errWrongKeys) {
		_ = s.dispatch.publish(condition.WrongKeysSubject(serverIDFromReply(msg.Reply)), []byte(s.cfg.Node)) // the next login repeats it
	}
	return authReq, err
}
