package ui

import (
	"context"
	"fmt"
	"strings"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// onboardedService is what a new service needs to connect. The browser receives the token's secret only in this response.
type onboardedService struct {
	bus.LoginTokenCreated
	URL         string     `json:"url"`
	CA          string     `json:"ca"` // path of the CA file; empty if there is none to copy
	Rights      rightsView `json:"rights"`
	Inbox       string     `json:"inbox"` // the prefix that the client must set, if any
	IsConfirmed bool       `json:"confirmed"`
}

// onboardRequest describes a new service, with its access and its login token.
type onboardRequest struct {
	Account     bus.AppAccount   `json:"account"`
	User        string           `json:"user"` // the service's username
	Permissions *permissionsForm `json:"permissions"`
	Hours       int              `json:"for"` // the token's lifetime
	Permanent   bool             `json:"permanent"`
}

// onboardService adds a machine user with access to one account and creates its token, like "unibusctl token create
// MACHINE". It returns what the service needs to connect.
func onboardService(ctx context.Context, s *server, in onboardRequest) (service onboardedService, err error) {
	// The steps are separate changes, so check everything possible before the first one takes the username.
	permissions, err := in.Permissions.parse()
	if err != nil {
		return service, err
	}
	username, err := bus.ParseHandle(in.User)
	if err != nil {
		return service, err
	}
	token := bus.NewLoginToken{Account: in.Account, Name: "onboarding", TTL: tokenTTL(in.Hours), Permanent: in.Permanent}
	if err := token.Validate(); err != nil {
		return service, err
	}

	addService := s.addHomeService
	if s.manager.isAdmin() {
		addService = s.addOrdinaryService
	}
	if service.IsConfirmed, err = addService(ctx, username, in.Account, permissions); err != nil {
		return service, err
	}
	if service.LoginTokenCreated, err = s.API.CreateLoginToken(ctx, string(username), token); err != nil {
		return service, bus.E(bus.CodeOf(err), "machine user %s was added and has access, but creating its token failed: %w", username, err).
			WithHint("use \"Create a token\" on the account's Tokens tab")
	}

	permissions = permissions.WithDefaults().For(username) // fill in the {handle} placeholder
	service.Rights = describePermissions(permissions)
	service.Inbox = permissions.Inbox
	service.URL = nodes.WithoutUserinfo(strings.Join(s.Bus.URLs, ","))

	// Tell the service about the CA only if that is a file.
	if ca := s.Bus.CAFile; ca != protocol.SystemCA && !userfile.IsInlineCA(ca) {
		service.CA = ca
	}
	return service, nil
}

// addHomeService creates a service that is confined to the account, and that its owners manage. isConfirmed reports
// whether every node has confirmed it.
func (s *server) addHomeService(
	ctx context.Context, username bus.Handle, account bus.AppAccount, permissions bus.AccountRights,
) (isConfirmed bool, err error) {
	me, err := s.API.Me(ctx)
	if err != nil {
		return false, err
	}

	end := ownershipEnd(me, account) // nothing that an owner grants may outlast their ownership
	result, err := s.API.CreateService(ctx, account, username, bus.GrantChange{Rights: &permissions, Expires: end != nil, ExpiresAt: end})
	if err != nil {
		return false, err
	}

	// An existing service has kept its permissions, so a token wouldn't allow what the form says.
	if result.Already {
		return false, bus.E(bus.Conflict, "service %s already exists", username).
			WithHint("choose another name, or use \"Create a token\" on the account's Tokens tab")
	}
	return result.Verified, nil
}

// checkNewService returns an error if a machine user can't be set up as requested: the username must be free, the
// account must be configured on every server, and the cluster must accept the permissions.
func (s *server) checkNewService(ctx context.Context, username bus.Handle, account bus.AppAccount, permissions bus.AccountRights) error {
	if _, err := bus.ParseAppAccount(string(account)); err != nil {
		return err
	}

	err := s.API.CheckMachineSetup(ctx, bus.MachineSetup{Handle: username, Accounts: []bus.AppAccount{account}, Rights: &permissions})
	if err != nil {
		return err
	}

	switch _, err := s.API.User(ctx, string(username)); {
	case err == nil:
		return bus.E(bus.Conflict, "user %s already exists", username).
			WithHint("choose another name. For an existing machine user, use \"Grant access\" and \"Create a token\" on the account's page")
	case bus.CodeOf(err) != bus.NotFound:
		return err
	}

	switch list, err := s.API.AppAccounts(ctx, bus.AppAccountQuery{Account: account}); {
	case err != nil:
		return err
	case len(list.Accounts) == 0 || !list.Accounts[0].Declared: // only grants may be left of an account that no server has
		return bus.E(bus.NotFound, "cannot grant access, because no server has the account %s", account).WithHint("unibusctl account list")
	case len(list.Accounts[0].MissingOn) > 0:
		return bus.E(bus.Conflict, "cannot grant access, because account %s is not yet configured on %s",
			account, strings.Join(list.Accounts[0].MissingOn, " and ")).WithHint("unibusctl cluster apply")
	}
	return nil
}

// newDiscardedKey returns a new public key whose private key nobody keeps, for a machine user that logs in only with tokens.
func (s *server) newDiscardedKey() (bus.UserKey, error) {
	pair, err := nkeys.CreatePairWithRand(nkeys.PrefixByteUser, nkeys.AlgEd25519, s.Rand)
	if err != nil {
		return bus.UserKey{}, fmt.Errorf("cannot generate a key: %w", err)
	}
	defer pair.Wipe()
	public, err := pair.PublicKey()
	if err != nil {
		return bus.UserKey{}, fmt.Errorf("cannot derive the public key: %w", err)
	}
	return bus.ParseUserKey(public)
}

// addOrdinaryService registers a machine user, disables its key, and grants it access. Only an admin may do that.
// isConfirmed reports whether every node has confirmed the grant.
func (s *server) addOrdinaryService(
	ctx context.Context, username bus.Handle, account bus.AppAccount, permissions bus.AccountRights,
) (isConfirmed bool, err error) {
	if err := s.checkNewService(ctx, username, account, permissions); err != nil {
		return false, err
	}
	key, err := s.newDiscardedKey()
	if err != nil {
		return false, err
	}

	if _, err := s.API.AddUser(ctx, key, username, bus.Member); err != nil {
		return false, err
	}

	if _, err := s.API.PatchUser(ctx, key.NKey(), bus.UserPatch{Machine: new(true), DisableKey: true}); err != nil {
		fixCommand := bus.Command("unibusctl user set %s --machine --no-key", username)
		return false, bus.E(bus.CodeOf(err), "user %s was added without access, and couldn't be marked as a machine user: %w", username, err).
			WithHint("run `%s`, then use \"Grant access\" and \"Create a token\" on the account's page", bus.ShellLiteral(fixCommand))
	}

	result, err := s.API.GrantAccount(ctx, account, key.NKey(), bus.GrantChange{Rights: &permissions})
	if err != nil {
		return false, bus.E(bus.CodeOf(err), "machine user %s was added, but has no access yet because the grant failed: %w", username, err).
			WithHint("use \"Grant access\" and then \"Create a token\" on the account's page")
	}
	return result.Verified, nil
}
