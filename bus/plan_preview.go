package bus

import "time"

// This file has the request and response of a plan's preview, which runs a list of changes on a copy of the cluster's
// access records.

// PlanAction says what a PlannedChange does.
type PlanAction string

// The actions that a plan can preview.
const (
	PlanAddUser       PlanAction = "add_user"
	PlanPatchUser     PlanAction = "patch_user"
	PlanSuspendUser   PlanAction = "suspend_user"
	PlanResumeUser    PlanAction = "resume_user"
	PlanRevokeUser    PlanAction = "revoke_user"
	PlanCreateRoom    PlanAction = "create_room"
	PlanAdmitMember   PlanAction = "admit_member"
	PlanRemoveMember  PlanAction = "remove_member"
	PlanGrantAccount  PlanAction = "grant_account"
	PlanRevokeAccount PlanAction = "revoke_account"
	PlanSetSSO        PlanAction = "set_sso"
)

// PlanRequest is a list of changes to preview, in the order in which they would be made.
type PlanRequest struct {
	Users   []UserKey       `json:"users,omitempty" maxItems:"1000" doc:"The users whose access to report on, which may include users that the changes add. New single sign-on settings are only applied to them and to you, and only they become the owners of new rooms."`
	Changes []PlannedChange `json:"changes,omitempty" maxItems:"10000" doc:"The changes, in order. Each one sees the result of those before it. At most one can be set_sso."`
}

// PlannedChange is one change of a PlanRequest. Its Action decides which other fields it needs.
type PlannedChange struct {
	Action PlanAction `json:"action"`
	User   UserKey    `json:"user,omitzero" doc:"The public key of the user to change, in hex. For create_room, this is the room's owner. Omit it for set_sso."`

	Handle    Handle        `json:"handle,omitempty" doc:"For add_user, the username."`
	Role      Role          `json:"role,omitempty" doc:"For add_user, the user's role in the cluster."`
	Patch     *UserPatch    `json:"patch,omitempty" doc:"For patch_user, the settings to change."`
	Room      RoomID        `json:"room,omitempty" doc:"The room, for create_room, admit_member and remove_member."`
	Encrypted bool          `json:"encrypted,omitempty" doc:"For create_room, true if the room is end-to-end encrypted."`
	Member    *MemberGrant  `json:"member,omitempty" doc:"For admit_member, the role and topics to give."`
	Account   AppAccount    `json:"app_account,omitempty" doc:"The application account, for grant_account and revoke_account."`
	Grants    []GrantChange `json:"grants,omitempty" maxItems:"2" doc:"For grant_account, the requests to make, in order. Two requests can set a permanent grant and a temporary exception to it."`
	SSO       *SSOSettings  `json:"sso,omitempty" doc:"For set_sso, the new single sign-on settings."`
}

// Validate returns an Invalid error if a change lacks a field that its action needs, or if more than one change sets
// the single sign-on settings. The values are only checked when the changes are run.
func (r PlanRequest) Validate() error {
	setsSSO := false
	for i, c := range r.Changes {
		if !c.isComplete() {
			return E(Invalid, "change %d has an unknown action, or lacks a field that its action needs", i+1)
		}
		if c.Action != PlanSetSSO {
			continue
		}
		if setsSSO {
			return E(Invalid, "only one change can set the single sign-on settings")
		}
		setsSSO = true
	}
	return nil
}

func (c PlannedChange) isComplete() bool {
	hasUser := c.User != UserKey{}
	switch c.Action {
	case PlanSuspendUser, PlanResumeUser, PlanRevokeUser:
		return hasUser
	case PlanAddUser:
		return hasUser && c.Handle != "" && c.Role != ""
	case PlanPatchUser:
		return hasUser && c.Patch != nil
	case PlanCreateRoom, PlanRemoveMember:
		return hasUser && c.Room != ""
	case PlanAdmitMember:
		return hasUser && c.Room != "" && c.Member != nil
	case PlanGrantAccount:
		return hasUser && c.Account != "" && len(c.Grants) > 0
	case PlanRevokeAccount:
		return hasUser && c.Account != ""
	case PlanSetSSO:
		return c.SSO != nil
	}
	return false
}

// PlanPreview says what the changes of a PlanRequest would do.
type PlanPreview struct {
	Changes []ChangePreview `json:"changes" doc:"One entry for each change of the request, in the same order."`
	Users   []UserOutcome   `json:"users" doc:"The result of all changes together, for each of the request's users who exists afterwards."`
}

// ChangePreview says what one PlannedChange would do.
type ChangePreview struct {
	Forbidden string       `json:"forbidden,omitempty" doc:"Why you may not make the change, if you are an admin whose own access limits what you can grant. The preview continues as if an operator had made it."`
	Rejected  string       `json:"rejected,omitempty" doc:"Why nobody can make the change, for example because it exceeds a limit. The preview continues without it."`
	Effects   []UserEffect `json:"effects,omitempty" doc:"One entry for each of the request's users to whom the change applies."`
}

// UserEffect is what one change does to one user.
type UserEffect struct {
	User         UserInfo         `json:"user" doc:"The user after the change."`
	RoleBefore   Role             `json:"role_before,omitempty" doc:"The user's role in the cluster before the change. Omitted for a new user."`
	Rooms        []MembershipDiff `json:"rooms,omitempty" doc:"The user's memberships that change, sorted by room."`
	Consequences Consequences     `json:"consequences,omitzero"`
}

// MembershipDiff is the change of a user's membership in one room.
type MembershipDiff struct {
	Room   RoomID          `json:"room"`
	Before MembershipTerms `json:"before,omitzero" doc:"The membership before the change. Omitted if the user wasn't a member."`
	After  MembershipTerms `json:"after,omitzero" doc:"The membership after the change. Omitted if the user is no longer a member."`
}

// MembershipTerms is the access that a membership gives. It is zero for a user who isn't a member.
type MembershipTerms struct {
	Role       RoomRole          `json:"role" doc:"The member's role in the room."`
	ExpiresAt  *time.Time        `json:"expires_at,omitempty" doc:"When the role expires. Omitted if it is permanent."`
	Afterwards RoomRole          `json:"afterwards,omitempty" doc:"The role that the member returns to after expires_at. Omitted if they leave the room then."`
	Through    RoomID            `json:"through,omitempty" doc:"Set if the user got a temporary role automatically by being a member of this other room."`
	ByGroup    bool              `json:"by_group,omitempty" doc:"True if the membership comes from a single sign-on group."`
	Topics     *TopicPermissions `json:"topics,omitempty" doc:"The topics that the member is restricted to, if any."`
}

// UserOutcome is what all changes of a PlanRequest together do to one user.
type UserOutcome struct {
	User            UserInfo `json:"user" doc:"The user after all changes."`
	LosesAccess     bool     `json:"loses_access,omitempty" doc:"True if the user can no longer use the cluster, or is an ordinary user who has no rooms or application accounts left."`
	LosesAccessSoon bool     `json:"loses_access_soon,omitempty" doc:"True if the changes leave the user without access, now or within a day. Having to sign in again doesn't count."`
	LosesGrantSoon  bool     `json:"loses_grant_soon,omitempty" doc:"True if the changes end the user's access to an application account, now or within a day."`
}
