package ui

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/consequence"
)

// userState is a user's status, or "expired" for an active user whose access has expired.
type userState string

const (
	stateActive  = userState(bus.Active)
	stateExpired = userState("expired")
)

func stateOf(u bus.UserInfo, now time.Time) userState {
	if u.Status == bus.Active && u.ExpiresAt != nil && !now.Before(*u.ExpiresAt) {
		return stateExpired
	}
	return userState(u.Status)
}

// userPage is the top of a user's page: their status, role and rooms.
type userPage struct {
	bus.UserDetail
	State userState `json:"state"`

	// Secrets lists the working credentials of others that the user may know, with the steps that replace them.
	// SecretsError says why the list is unknown.
	Secrets      []namedNote    `json:"secrets"`
	SecretsError *errorResponse `json:"secrets_fault,omitempty"`
}

// loadUserPage returns a user's details and the secrets that need replacing when they leave.
func (s *server) loadUserPage(ctx context.Context, user string) (any, error) {
	detail, err := s.API.User(ctx, user)
	if err != nil {
		return nil, err
	}

	page := userPage{UserDetail: detail, State: stateOf(detail.UserInfo, s.now())}
	if detail.RotatedTo != nil { // a replaced key's secrets are listed with the newest key
		return page, nil
	}

	if userAccess, err := s.API.UserAccess(ctx, detail.NKey); err != nil {
		page.SecretsError = newErrorResponse(err)
	} else {
		left := consequence.Predict(userAccess, consequence.Revoke, s.now()).Left
		page.Secrets = describeConsequences(bus.Consequences{Left: left})
	}
	return page, nil
}

// userPatch returns the change of role and expiry that the request asks for. It applies only to the version of the user
// that the form showed.
func (r actionRequest) userPatch(now time.Time) bus.UserPatch {
	patch := bus.UserPatch{Revision: r.UserRevision}
	if r.Role != "" {
		patch.Role = new(bus.Role(r.Role))
	}
	patch.ExpiresAt, patch.Expires = r.expiry(now)
	return patch
}

// previewUserEdit describes the side effects of changing a user's role or expiry. It changes nothing.
func previewUserEdit(ctx context.Context, s *server, in actionRequest) (any, error) {
	current, err := s.API.UserAccess(ctx, in.User)
	if err != nil {
		return nil, err
	}
	return describeConsequences(consequence.Predict(current, consequence.Patch(in.userPatch(s.now())), s.now())), nil
}

// editUser changes a user's role or expiry, like "unibusctl user set".
func editUser(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
	return s.API.PatchUser(ctx, in.User, in.userPatch(s.now()))
}
