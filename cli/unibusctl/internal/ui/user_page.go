package ui

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/access/offboard"
	"unibus.internal/internal/control/audit"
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

	RevokedBy string `json:"revoked_by,omitempty"` // empty if the audit log doesn't say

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
	page.RevokedBy = s.findRevoker(ctx, detail.UserInfo)
	if detail.Kind().IsHook() { // it can't create or see a secret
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

// revocationWindow is how far from the time of a revocation its audit entry is looked for.
const revocationWindow = 5 * time.Minute

// findRevoker returns the name of whoever revoked a user. It returns "" if the user isn't revoked, or if the audit log
// can't be read or no longer has the entry.
func (s *server) findRevoker(ctx context.Context, u bus.UserInfo) string {
	if u.RevokedAt == nil {
		return ""
	}

	// The rest of the page is useful without this name, so errors are ignored.
	records, _, _ := s.API.Audit(ctx, bus.AuditQuery{
		User: u.NKey, Access: true, Since: u.RevokedAt.Add(-revocationWindow), Until: u.RevokedAt.Add(revocationWindow),
	})
	for _, r := range records {
		if r.Action == audit.UserRevoke || r.Action == audit.HookRevoke {
			names, _ := s.nameActors(ctx, r.Actor)
			return names[r.Actor]
		}
	}
	return ""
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
func previewUserEdit(ctx context.Context, s *server, in userEditRequest) (changePreview, error) {
	current, err := s.API.UserAccess(ctx, in.User)
	if err != nil {
		return changePreview{}, err
	}

	preview := s.predictChange(current, consequence.Patch(in.userPatch(s.now())))
	isDemotion := current.User.Role == bus.Admin && in.Role != "" && in.Role != bus.Admin
	if isDemotion && current.User.SignPub == s.API.Key() {
		preview.Warnings = append(preview.Warnings, consequence.OwnDemotion+".")
	}
	return preview, nil
}

// editUser changes a user's role or expiry, like "unibusctl user set".
func editUser(ctx context.Context, s *server, in userEditRequest) (explainedChange, error) {
	before, err := s.API.User(ctx, in.User)
	if err != nil {
		return explainedChange{}, err
	}
	patch := in.userPatch(s.now())
	change, err := s.API.PatchUser(ctx, in.User, patch)
	if err != nil {
		return explainedChange{}, err
	}

	explained := explainChange(change)
	if patch.Expires && stateOf(before.UserInfo, s.now()) == stateExpired {
		explained.Notes = append(s.describeLockout(ctx, in.User), explained.Notes...)
	}
	return explained, nil
}
