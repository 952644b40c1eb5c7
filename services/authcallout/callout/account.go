package callout

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/nats-io/jwt/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/backuplogin"
)

// admitToApp builds the encrypted response that admits a client to an application account. a is the result of
// access.Access.ForLogin for that account.
func (m *minter) admitToApp(c *authRequest, req Request, a *access.Access, expires time.Time) ([]byte, error) {
	granted, _ := a.Account()
	if err := granted.Validate(); err != nil { // the name goes into the JWT as it is, and chooses the account
		return nil, err
	}
	tags := a.Tags()
	length := m.limitedLength(c)
	switch login := (access.Login{Account: granted.Account, Workload: req.workload}); {
	case mayBeOpenEnded(a.User.Kind(), login, m.limitsMachines):
		markOpenEnded(tags)
		length = openEndedLength
	case isMove(a.User, login, c.clientName, m.limitsMachines):
		markOpenEnded(tags)
		length = backuplogin.MaxSession
	}
	perms, err := encodeAppPermissions(tags, granted.CredentialPermissions())
	if err != nil {
		return nil, err
	}
	return m.admitToAccount(c, req, a, granted.Account.NATSAccount(), perms, length, expires)
}

// admitSuspendedFromApp is admitSuspended for a client that wants an application account. It may subscribe to any subject except
// the notices of other users. That reveals nothing, because notices are the only messages in account WAIT.
func (m *minter) admitSuspendedFromApp(c *authRequest, req Request, a *access.Access, expires time.Time) ([]byte, error) {
	perms, err := encodeAppPermissions(a.Tags(), bus.SubjectPermissions{
		Publish: bus.SubjectPatterns{Deny: []string{">"}}, Subscribe: bus.SubjectPatterns{Deny: []string{"notice.>"}},
	})
	if err != nil {
		return nil, err
	}
	return m.admitToAccount(c, req, a, sys.SuspendedAccount, perms, m.limitedLength(c), expires)
}

// encodeAppPermissions is like minter.encodePermissions. Only the limits of the account and of the server apply.
func encodeAppPermissions(tags []string, p bus.SubjectPermissions) ([]byte, error) {
	permissions := jwt.Permissions{
		Pub: jwt.Permission{Allow: p.Publish.Allow, Deny: p.Publish.Deny},
		Sub: jwt.Permission{Allow: p.Subscribe.Allow, Deny: p.Subscribe.Deny},
	}
	if !p.Responses.IsZero() {
		permissions.Resp = &jwt.ResponsePermission{MaxMsgs: p.Responses.Max, Expires: p.Responses.TTL()}
	}
	raw, err := json.Marshal(permissions)
	if err != nil {
		return nil, err
	}
	members := raw[1 : len(raw)-1]
	return fmt.Appendf(members, `,"subs":-1,"data":-1,"payload":-1,%s`, encodeTags(tags)), nil
}

// watchApps subscribes to the connection events of the application accounts, once the cluster has the level at which users can
// connect to them. Until then a server may have a configuration that forbids the subscription.
func (e *Enforcer) watchApps(ctx context.Context) {
	if e.cfg.View == nil || e.cfg.View.WaitLevel(ctx, stream.Level9) != nil {
		return
	}
	if err := e.subscribeToEvents(sys.AppEventsSubject); err != nil {
		e.cfg.Log.Error("only sweeps find the connections to application accounts", "err", err)
	}
	_ = e.cfg.Control.FlushTimeout(kickTimeout)
	e.Resync() // find the connections that were opened before the subscription
}
