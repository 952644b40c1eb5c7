package callout

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/nats-io/jwt/v2"

	"unibus.internal/bus"
	"unibus.internal/internal/backup/backuplogin"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/natsd/sys"
)

// admitToApp builds the encrypted response that admits a client to an application account. userAccess is the result of
// access.Access.ForLogin for that account. The server ignores the response after expires.
func (m *minter) admitToApp(authReq *authRequest, identity Request, userAccess *access.Access, expires time.Time) ([]byte, error) {
	granted, _ := userAccess.Account()
	if err := granted.Validate(); err != nil { // the name goes into the JWT unescaped, and selects the account
		return nil, err
	}

	// The TTL limits most sessions. But a machine user's may have no limit, and that of an admin who runs "unibusctl
	// migrate copy" may have a separate one. Both are marked as open-ended in the credential's tags.
	tags := userAccess.Tags()
	sessionLen := m.limitedSessionLength(authReq)
	switch login := (access.Login{Account: granted.Account, Workload: identity.workload}); {
	case mayBeOpenEnded(userAccess.User.Kind(), login, m.limitMachineSessions):
		markOpenEnded(tags)
		sessionLen = openEndedLength
	case isAdminMigration(userAccess.User, login, authReq.clientName, m.limitMachineSessions):
		markOpenEnded(tags)
		sessionLen = backuplogin.MaxSession
	}

	perms, err := encodeAppPermissions(tags, natsperm.ForCredential(granted.AccountRights))
	if err != nil {
		return nil, err
	}
	return m.admitToAccount(authReq, identity, userAccess, granted.Account.NATSAccount(), perms, sessionLen, expires)
}

// admitSuspendedFromApp builds the encrypted auth callout response for a suspended user who asked for an application
// account. It parks the client in account WAIT, the account for suspended users. The client may not publish, but may
// subscribe to any subject except the notices of other users. That reveals nothing, because notices are the only
// messages in that account.
func (m *minter) admitSuspendedFromApp(authReq *authRequest, identity Request, userAccess *access.Access, expires time.Time) ([]byte, error) {
	perms, err := encodeAppPermissions(userAccess.Tags(), bus.SubjectPermissions{
		Publish: bus.SubjectPatterns{Deny: []string{">"}}, Subscribe: bus.SubjectPatterns{Deny: []string{"notice.>"}},
	})
	if err != nil {
		return nil, err
	}
	return m.admitToAccount(authReq, identity, userAccess, sys.SuspendedAccount, perms, m.limitedSessionLength(authReq), expires)
}

// encodeAppPermissions returns the permissions, limits and tags of a session in an application account, as JSON fields
// for the user JWT. The limits are all -1, so only those of the account and of the server apply.
func encodeAppPermissions(tags []string, subjects bus.SubjectPermissions) ([]byte, error) {
	permissions := jwt.Permissions{
		Pub: jwt.Permission{Allow: subjects.Publish.Allow, Deny: subjects.Publish.Deny},
		Sub: jwt.Permission{Allow: subjects.Subscribe.Allow, Deny: subjects.Subscribe.Deny},
	}
	if !subjects.Responses.IsZero() {
		permissions.Resp = &jwt.ResponsePermission{MaxMsgs: subjects.Responses.Max, Expires: subjects.Responses.TTL()}
	}

	raw, err := json.Marshal(permissions)
	if err != nil {
		return nil, err
	}
	fields := raw[1 : len(raw)-1] // without the enclosing braces
	return fmt.Appendf(fields, `,"subs":-1,"data":-1,"payload":-1,%s`, encodeTags(tags)), nil
}

// watchAppAccounts subscribes to the connection events of the application accounts, once the View has its first lease.
func (e *Enforcer) watchAppAccounts(ctx context.Context) {
	if e.cfg.View == nil || e.cfg.View.WaitLease(ctx) != nil {
		return
	}

	if err := e.subscribeToEvents(sys.AppEventsSubject); err != nil {
		e.cfg.Log.Error("only sweeps find the connections to application accounts", "err", err)
	}
	_ = e.cfg.Control.FlushTimeout(kickTimeout)
	e.Resync() // find the connections that were opened before the subscription
}
