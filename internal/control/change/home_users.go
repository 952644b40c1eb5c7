package change

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
)

// This file creates home users, and keeps them confined to their account. The account's owners may hold their keys and
// tokens, so anything else that such a user could reach would be open to the owners too.

// checkConfined returns an error if u is a home user who could use anything but their account, or own it.
func checkConfined(u record.User, now time.Time) error {
	if u.Home == "" || u.Status == bus.Revoked {
		return nil
	}

	isOtherAccount := func(g record.AccountGrant) bool {
		return g.Account != u.Home && len(u.GrantPeriods(g.Account, now)) > 0
	}
	isOtherToken := func(t record.LoginToken) bool {
		return (t.Leaf || t.Account != u.Home) && t.Ended == "" && (t.ExpiresAt == nil || now.Before(*t.ExpiresAt))
	}
	grants := u.AccountGrants()
	otherGrant := slices.IndexFunc(grants, isOtherAccount)
	switch {
	case u.Role != bus.Member:
		return confinedError(u, "be an admin or an auditor")
	case u.Account != nil:
		return confinedError(u, "use single sign-on")
	case u.Enrollment != nil:
		return confinedError(u, "belong to a reusable invite")
	case otherGrant >= 0:
		return confinedError(u, "have access to account "+string(grants[otherGrant].Account))
	case u.DefaultAccount != u.Home:
		return confinedError(u, "be without it as their default account")
	case u.HasOwnerGrant(u.Home, now):
		return confinedError(u, "be an owner")
	case slices.ContainsFunc(u.LoginTokens(), isOtherToken):
		return confinedError(u, "have a token for a leaf node or for rooms")
	}
	return nil
}

// confinedError returns the error for a change that would let the home user u do something outside their account.
func confinedError(u record.User, forbidden string) error {
	err := bus.E(bus.Conflict, "with the home account %s, whose owners may hold their credentials, %s can't %s", u.Home, u.Handle, forbidden)
	err.Err = errUnstorable
	return err.WithHint("use a separate user for that. To release a home user, an admin runs: unibusctl user set PUBLIC_KEY --no-home")
}

// checkHandOver returns an error unless an admin may make oldUser a home user, with the record newUser. checkConfined has
// the other conditions.
func checkHandOver(state access.State, oldUser, newUser record.User) error {
	if _, err := bus.ParseAppAccount(string(newUser.Home)); err != nil {
		return err
	}

	isInRoom := func(m access.MembershipRevision) bool { return isPresentOrInvited(m.Membership) }
	_, isGranted := newUser.GrantFor(newUser.Home, state.Now)
	switch {
	case oldUser.Home == newUser.Home:
		return nil
	case oldUser.Home != "":
		return confinedError(oldUser, "move to another account")
	case !newUser.Kind().IsMachine() || !newUser.KeyDisabled:
		return bus.E(bus.Conflict, "only a machine user with a disabled key can be handed over to an account's owners, and %s isn't one",
			newUser.Handle).WithHint("if it logs in with tokens only, add --machine --no-key")
	case !isGranted:
		return bus.E(bus.Conflict, "%s has no grant for account %s", newUser.Handle, newUser.Home).
			WithHint("unibusctl account grant %s %s %s", newUser.Home, newUser.Handle, suggestedGrantFlags(state, newUser, newUser.Home))
	case slices.ContainsFunc(state.MembershipsOf(newUser.Key), isInRoom):
		return confinedError(newUser, "be in a room")
	}
	return nil
}

// checkNewHomeUser returns an error unless creator may register u, a new home user with their grant.
func checkNewHomeUser(state access.State, creator string, u record.User) error {
	grant, _ := u.OwnGrant(u.Home, state.Now)
	if err := access.MayDelegate(state, creator, accountDelegation(u, u.Home, grant.ExpiresAt)); err != nil {
		return err
	}
	return checkHomeHasSpace(state, u.Home)
}

func checkHomeHasSpace(state access.State, account bus.AppAccount) error {
	count := 0
	for u := range access.UsersOfAccount(state, account) {
		if u.Home == account && u.Status != bus.Revoked {
			count++
		}
	}
	if count >= record.MaxHomeUsers {
		return bus.E(bus.Conflict, "account %s has %d services and invited users, the most it may have", account, count).
			WithHint("ask an admin to revoke those that are no longer needed")
	}
	return nil
}

// CheckHomeName returns an error unless name is one that a new home user of account may have. Usernames are permanent, so each
// account gets only those that start with its own name, and not with that of a longer one in accounts.
func CheckHomeName(name bus.Handle, account bus.AppAccount, accounts []bus.AppAccount) error {
	if _, err := bus.ParseHandle(string(name)); err != nil {
		return err
	}
	if suffix, hasPrefix := strings.CutPrefix(string(name), string(account)+"-"); !hasPrefix || suffix == "" {
		return bus.E(bus.Invalid, "the username of a service or invited user of account %s must start with %s-", account, account)
	}

	for _, other := range accounts {
		if len(other) > len(account) && strings.HasPrefix(string(name), string(other)+"-") {
			return handleTakenError(name)
		}
	}
	return nil
}

// checkNewHomeName returns an error unless the caller may create a home user of account, and name is available for one.
func (a *Attempt) checkNewHomeName(ctx context.Context, state access.State, name bus.Handle, account bus.AppAccount) error {
	if err := checkAdminOrOwner(state, a.caller.Name, account); err != nil {
		return err
	}
	if err := requireLevel13(state); err != nil {
		return err
	}
	if err := CheckHomeName(name, account, access.NamedAccounts(state)); err != nil {
		return err
	}

	for reusable := range access.ReusableInvites(state) {
		if reusable.Status == bus.InviteOpen && reusable.Reuse.Matches(name) {
			return handleTakenError(name)
		}
	}
	return a.checkNewUserHandle(ctx, name, bus.UserKey{} /* not known yet */)
}

func checkAdminOrOwner(state access.State, actor string, account bus.AppAccount) error {
	if owner, isOwner := actingOwner(state, actor); isOwner && !access.Owns(state, owner.Key, account) {
		return access.NotOwnerError(account)
	}
	return nil
}

// CreateService creates a machine user whose home is account, with a delegated grant, in one write. Its key is disabled, and
// nobody has the private half. If the service exists, nothing about it changes, and the result is marked as Already.
func (s *Store) CreateService(ctx context.Context, account bus.AppAccount, name bus.Handle, request bus.GrantChange) (Result, error) {
	service, exists, err := s.planService(ctx, account, name, request)
	if err != nil {
		return Result{}, err
	}

	if exists {
		return s.updateLogins(ctx, service.Key, func(state access.State, u record.User) (loginChange, error) {
			summary := fmt.Sprintf("already_so: account %s already has the service %s", account, name)
			return loginChange{user: u, alreadySummary: summary}, checkAdminOrOwner(state, s.caller.Name, account)
		})
	}

	res, err := s.register(ctx, func(*Attempt) (record.User, error) { return service, nil }, service.Key, name, false /* invited */)
	grant, _ := service.OwnGrant(account, service.CreatedAt)
	res.NewUser = service
	res.What = fmt.Sprintf("created the service %s in account %s: %s", name, account, describeGrantTerms(grant))
	return res, err
}

// PreviewService returns a service's access before and after CreateService, or the error that it would return.
func (s *Store) PreviewService(ctx context.Context, account bus.AppAccount, name bus.Handle, request bus.GrantChange) (bus.AccessPreview, error) {
	service, exists, err := s.planService(ctx, account, name, request)
	if err != nil {
		return bus.AccessPreview{}, err
	}

	before := record.User{Handle: name}
	if exists {
		before = service
	}
	return compareGrants(before, service, account, s.core.now()), nil
}

// planService returns the record of the service that CreateService would create, or of the one that exists.
func (s *Store) planService(
	ctx context.Context, account bus.AppAccount, name bus.Handle, request bus.GrantChange,
) (service record.User, exists bool, err error) {
	if err := validateServiceRequest(account, request, s.core.now()); err != nil {
		return service, false, err
	}
	if err := s.core.ensureCurrent(ctx); err != nil {
		return service, false, err
	}
	a := s.newAttempt()
	defer a.End()

	state := a.State()
	if u, _, _ := state.UserByHandle(name); u.Home == account && u.Kind().IsMachine() && u.Status != bus.Revoked {
		return u, true, checkAdminOrOwner(state, a.caller.Name, account)
	}
	if err := a.checkNewHomeName(ctx, state, name, account); err != nil {
		return service, false, err
	}

	service, err = a.newService(state, account, name, request)
	if err != nil {
		return service, false, err
	}
	return service, false, checkNewHomeUser(state, a.caller.Name, service)
}

func validateServiceRequest(account bus.AppAccount, request bus.GrantChange, now time.Time) error {
	if _, err := bus.ParseAppAccount(string(account)); err != nil {
		return err
	}
	if request.FollowGroups || (request.Rights != nil && request.Rights.Owner) {
		return bus.E(bus.Invalid, "a service can't be an owner, or follow single sign-on groups")
	}
	return request.Validate(now)
}

// newService builds the record of a new service.
func (a *Attempt) newService(state access.State, account bus.AppAccount, name bus.Handle, request bus.GrantChange) (record.User, error) {
	request.ExpiresAt = truncateTime(request.ExpiresAt)
	granted, err := transition.New(a.caller.Name, state.Now).GrantNamedToNewUser(name, account, request)
	if err != nil {
		return record.User{}, err
	}
	public, _, err := ed25519.GenerateKey(nil)
	if err != nil {
		return record.User{}, bus.E(bus.Internal, "generate a key: %w", err)
	}

	service := a.newUser(bus.UserKey(public), name, bus.Member)
	service.Machine, service.KeyDisabled = true, true
	service.Home, service.DefaultAccount = account, account
	service.Grants = granted.Grants
	return transition.SetDelegated(service, account, true), checkGrantsFit(service)
}
