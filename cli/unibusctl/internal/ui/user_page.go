package ui

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/access/offboard"
	"unibus.internal/internal/control/record"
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

	// For a user without access, Known is the number of working secrets that they know, and Undecided the number that no
	// admin has kept.
	Known     int `json:"known"`
	Undecided int `json:"undecided"`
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

	known, err := s.loadKnownSecrets(ctx, page)
	if err != nil {
		page.SecretsError = newErrorResponse(err)
		return page, nil
	}
	page.Secrets = describeConsequences(bus.Consequences{Left: known.Left})
	page.Known = record.CountSecrets(known.Left)
	page.Undecided = record.CountSecrets(known.Undecided)
	return page, nil
}

// loadKnownSecrets returns the working credentials that the page's user may know.
func (s *server) loadKnownSecrets(ctx context.Context, page userPage) (bus.DepartedUser, error) {
	if page.State != stateActive {
		departed, err := offboard.FindDeparted(ctx, s.API, page.NKey, s.now())
		if err != nil {
			return bus.DepartedUser{}, err
		}
		if len(departed) > 0 {
			return departed[0], nil
		}
	}

	userAccess, err := s.API.UserAccess(ctx, page.NKey)
	return bus.DepartedUser{Left: consequence.Predict(userAccess, consequence.Revoke, s.now()).Left}, err
}

// userEditRequest changes a user's role or expiry.
type userEditRequest struct {
	User         string   `json:"user"`
	UserRevision uint64   `json:"user_revision"` // of the user that the form showed
	Role         bus.Role `json:"role"`          // empty: unchanged
	expiryForm
}

// userPatch returns the change of role and expiry that the request asks for. It applies only to the version of the user
// that the form showed.
func (r userEditRequest) userPatch(now time.Time) bus.UserPatch {
	patch := bus.UserPatch{Revision: r.UserRevision}
	if r.Role != "" {
		patch.Role = &r.Role
	}
	patch.ExpiresAt, patch.Expires = r.expiry(now)
	return patch
}

// previewUserEdit describes the side effects of changing a user's role or expiry. It changes nothing.
func previewUserEdit(ctx context.Context, s *server, in userEditRequest) (any, error) {
	current, err := s.API.UserAccess(ctx, in.User)
	if err != nil {
		return nil, err
	}
	return describeConsequences(consequence.Predict(current, consequence.Patch(in.userPatch(s.now())), s.now())), nil
}

// editUser changes a user's role or expiry, like "unibusctl user set".
func editUser(ctx context.Context, s *server, in userEditRequest) (bus.Change, error) {
	return s.API.PatchUser(ctx, in.User, in.userPatch(s.now()))
}
