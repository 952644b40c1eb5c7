package callout

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// A credential has the responses and queue groups of its grant. The credential of a suspended user allows no responses, because no
// deny would stop them.
func TestResponsesInCredentials(t *testing.T) {
	s := newKeyFixture(t)
	c, req := s.validRequest(t)
	rights := bus.AccountRights{
		Mode: bus.AccountPatterns, Responses: bus.NewResponses(3, time.Minute), Subscribe: bus.SubjectPatterns{Allow: []string{"a.* q"}},
	}
	a := s.access(t)
	a.User = a.User.WithAccountGrants([]record.AccountGrant{{Account: "shop", AccountRights: rights}})
	a, _ = a.ForKey("shop", testTime)
	m, expires := newTestMinter(t, s.keys), testTime.Add(time.Second)
	reply, err := m.admitToApp(c, req, a, expires)
	must(t, err)
	_, user := s.decodeResponse(t, reply)
	if user.Resp == nil || *user.Resp != (jwt.ResponsePermission{MaxMsgs: 3, Expires: time.Minute}) || !user.Pub.Deny.Contains(">") ||
		!slices.Equal(user.Sub.Allow, []string{"a.* q"}) || !slices.Equal(user.Sub.Deny, []string{"a.*.>"}) {
		t.Errorf("%+v", user)
	}
	reply, err = m.admitSuspendedFromApp(c, req, a, expires)
	must(t, err)
	if _, user := s.decodeResponse(t, reply); user.Resp != nil {
		t.Errorf("a suspended user gets %+v", user.Resp)
	}
}
