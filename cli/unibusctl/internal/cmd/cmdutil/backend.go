package cmdutil

import (
	"context"
	"encoding/hex"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/offboard"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/control/admin"
)

// Backend executes the commands for users, rooms and the audit log. It is either a client of the membership API or,
// with --direct, a connection to the KV store (direct.go). Both enforce the same rules and return the same types, so
// a command works the same with either.
type Backend interface {
	admin.Admin
	admin.ReusableInvites
	// RenewInvite gives a reusable invite a new token.
	RenewInvite(ctx context.Context, id string, r bus.InviteRenewal) (bus.InviteCreated, error)
	loginBackend
	offboard.Cluster
	workloadBackend
	// AddUserWith adds a user together with their first settings and grants.
	AddUserWith(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role, setup bus.UserSetup) (bus.Change, error)
	// Me returns the user of --identity.
	Me(ctx context.Context) (bus.UserDetail, error)
	// UserAccess returns a user's access and the credentials that the user has seen, for previewing a change.
	UserAccess(ctx context.Context, user string) (bus.UserAccess, error)
	// CheckMachineSetup returns the error that a step of `credential create` would fail with, without changing
	// anything.
	CheckMachineSetup(ctx context.Context, setup bus.MachineSetup) error
	// PreviewGrant returns a user's access before and after GrantAccount, without changing anything.
	PreviewGrant(ctx context.Context, account bus.AppAccount, user string, c bus.GrantChange) (bus.AccessPreview, error)
	// PreviewMember returns a user's access before and after AdmitMember, without changing anything.
	PreviewMember(ctx context.Context, id bus.RoomID, user string, g bus.MemberGrant) (bus.AccessPreview, error)
	// PreviewPlan returns what a list of changes would do, without changing anything.
	PreviewPlan(ctx context.Context, plan bus.PlanRequest) (bus.PlanPreview, error)
	// FormerNames returns the previous usernames of renamed users, for --dry-run.
	FormerNames(ctx context.Context) ([]bus.FormerName, error)
	Close()
}

// loginBackend executes the commands for the grants of application accounts, and for login tokens.
type loginBackend interface {
	AppAccounts(ctx context.Context, q bus.AppAccountQuery) (bus.AppAccountList, error)
	GrantAccount(ctx context.Context, account bus.AppAccount, user string, c bus.GrantChange) (bus.Change, error)
	RevokeAccount(ctx context.Context, account bus.AppAccount, user string) (bus.Change, error)
	KickInAccount(ctx context.Context, account bus.AppAccount, user, server string, cid uint64) (bus.Change, error)
	CreateService(ctx context.Context, account bus.AppAccount, name bus.Handle, c bus.GrantChange) (bus.Change, error)
	PreviewService(ctx context.Context, account bus.AppAccount, name bus.Handle, c bus.GrantChange) (bus.AccessPreview, error)
	AccountInvites(ctx context.Context, account bus.AppAccount) ([]bus.InviteInfo, error)
	Grants(ctx context.Context, q bus.GrantQuery) ([]bus.GrantInfo, error)
	CreateLoginToken(ctx context.Context, user string, n bus.NewLoginToken) (bus.LoginTokenCreated, error)
	LoginTokens(ctx context.Context, user string) ([]bus.LoginTokenInfo, error)
	FindLoginTokens(ctx context.Context, q bus.LoginTokenQuery) ([]bus.LoginTokenInfo, error)
	RotateLoginToken(ctx context.Context, id string, r bus.TokenRotation) (bus.RotatedToken, error)
	RevokeLoginToken(ctx context.Context, id string) (bus.Change, error)
}

// interruptGracePeriod is how long a change may continue after an interrupt.
const interruptGracePeriod = 500 * time.Millisecond

// OpenBackend returns a direct connection to the KV store if --direct is set, and an API client otherwise.
func (a *App) OpenBackend(ctx context.Context) (Backend, error) {
	if a.Settings.Direct {
		return a.OpenDirect(ctx)
	}
	return a.OpenAPI()
}

// WithBackend opens the backend (see OpenBackend) and calls do with the given default timeout. Call it only after
// parsing the command line, so that usage errors are reported before unibusctl connects.
func (a *App) WithBackend(ctx context.Context, timeout time.Duration, do func(ctx context.Context, b Backend) error) error {
	b, err := a.OpenBackend(ctx)
	if err != nil {
		return err
	}
	defer b.Close()
	ctx, cancel := a.WithTimeout(ctx, timeout)
	defer cancel()
	return do(ctx, b)
}

// ReadBackend opens the backend and calls do with the timeout for read-only commands.
func (a *App) ReadBackend(ctx context.Context, do func(ctx context.Context, b Backend) error) error {
	return a.WithBackend(ctx, dialog.ReadTimeout, do)
}

// QueryBackend runs a read-only query on the backend and returns its result.
func QueryBackend[T any](ctx context.Context, a *App, query func(ctx context.Context, b Backend) (T, error)) (result T, err error) {
	err = a.ReadBackend(ctx, func(ctx context.Context, b Backend) (err error) {
		result, err = query(ctx, b)
		return err
	})
	return result, err
}

// ParseUserName parses a username or a user's public key from the command line. It returns a key as an nkey (U...), the
// form that both backends use in their messages.
func ParseUserName(s string) (string, error) {
	s = strings.TrimSpace(s)
	if _, err := bus.ParseHandle(s); err == nil {
		return s, nil
	}
	key, err := ParsePastedKey(s)
	if err != nil {
		return "", bus.InvalidUserNameError(s)
	}
	return key.NKey(), nil
}

// ParsePastedKey parses a public key, in hex or as an nkey, that was copied from an email or a table. It ignores
// surrounding spaces and letter case.
func ParsePastedKey(s string) (bus.UserKey, error) {
	s = strings.TrimSpace(s)
	if len(s) == hex.EncodedLen(len(bus.UserKey{})) {
		return bus.ParseUserKey(strings.ToLower(s))
	}
	return bus.ParseUserKey(strings.ToUpper(s))
}
