package audit

// The action names, as used in the audit log and for authorization in the API.
const (
	UserBootstrap       = "user.bootstrap"
	UserAdd             = "user.add"
	UserSet             = "user.set"
	UserRevoke          = "user.revoke"
	UserSuspend         = "user.suspend"
	UserResume          = "user.resume"
	UserRotate          = "user.rotate"
	ConnectionKick      = "connection.kick"
	InviteCreate        = "invite.create"
	InviteWithdraw      = "invite.withdraw"
	RoomCreate          = "room.create"
	RoomImport          = "room.import"
	RoomSet             = "room.set"
	RoomArchive         = "room.archive"
	RoomPurge           = "room.purge" // automatic, after the retention period that the owners set
	RoomHide            = "room.hide"
	MemberSet           = "room.member.set"
	MemberRemove        = "room.member.remove"
	MemberAccept        = "room.member.accept"
	AccessRequestCreate = "room.member.ask"
	AccessRequestDeny   = "room.member.refuse"
	MemberExpire        = "room.member.shift_end"
	HookCreate          = "hook.create"
	HookRenew           = "hook.renew"
	HookRevoke          = "hook.revoke"
	SSOSet              = "sso.set"
	UserSignIn          = "user.sign_in"
	UserRenew           = "user.renew"
	BackupCreate        = "backup.create"
)

// The actions that concern application accounts and login tokens.
const (
	AccountGrant  = "account.grant"
	AccountRevoke = "account.revoke"
	AccountExpire = "account.expire" // automatic
	TokenCreate   = "token.create"
	TokenRevoke   = "token.revoke"
)

// The actions that concern reusable invites.
const (
	InviteRedeem   = "invite.redeem" // also used for single-use invites
	InviteReclaim  = "invite.reclaim"
	InviteTakeOver = "invite.take_over"
	InviteRenew    = "invite.renew"
	UserExpire     = "user.expire" // automatic, after the absence that an invite sets
)

// The actions that replace, end or keep secrets.
const (
	TokenRotate      = "token.rotate"
	HookEndOldSecret = "hook.end_old_secret"
	UserKeepSecrets  = "user.keep_secrets"
)

// The actions that concern issuers and workload logins.
const (
	IssuerSet      = "issuer.set"
	IssuerRemove   = "issuer.remove"
	WorkloadSet    = "workload.set"
	WorkloadRevoke = "workload.revoke"
)

// SignInReplacesKey is in the audit detail of a sign-in that was asked to replace the user's earlier key.
const SignInReplacesKey = ", in place of the key on another machine"
