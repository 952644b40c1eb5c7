package api

import (
	"unibus.internal/bus"
	"unibus.internal/bus/admin"
)

// action names the action of a request. The audit log uses the same names.
type action string

// Actions defined by the API. The remaining actions are defined in package admin, which writes their audit log entries.
const (
	meShow            action = "me.show"
	meEncryptionKey   action = "user.encryption_key"
	userList          action = "user.list"
	userShow          action = "user.show"
	userAccess        action = "user.access"
	figuresList       action = "figures.list" // of the streams and consumers of application accounts
	loginList         action = "login.list"   // grants, login tokens and workload logins
	issuerList        action = "issuer.list"
	workloadTest      action = "workload.test"
	machineCheck      action = "machine.check"
	connectionList    action = "connection.list"
	inviteList        action = "invite.list"
	inviteRedeem      action = admin.InviteRedeem
	roomList          action = "room.list"
	roomListAll       action = "room.list_all"
	roomShow          action = "room.show"
	roomMessages      action = "room.messages"
	roomPresence      action = "room.presence"
	queueShow         action = "queue.show"
	queuePause        action = "queue.pause"
	queueResume       action = "queue.resume"
	queuePurge        action = "queue.purge"
	queueRetry        action = "queue.retry"
	queueDiscard      action = "queue.discard"
	queueSettings     action = "queue.settings"
	queueSet          action = "queue.set"
	queueDelete       action = "queue.delete"
	consumerList      action = "consumer.list"
	consumerDelete    action = "consumer.delete"
	memberList        action = "room.member.list"
	meConsent         action = "user.consent"
	publishStreamOpen action = "line.open"
	hookList          action = "hook.list"
	forwardList       action = "forward.list"
	forwardSave       action = "forward.keep"
	roomKeys          action = "room.keys"
	roomRekey         action = "room.rekey"
	roomGrant         action = "room.grant"
	blobList          action = "room.blob.list"
	blobGet           action = "room.blob.get"
	blobPut           action = "room.blob.put"
	blobDelete        action = "room.blob.delete"
	auditList         action = "audit.list"
	auditVerify       action = "audit.verify"
	roomAudit         action = "room.audit"
	clusterShow       action = "cluster.show"
	ssoShow           action = "sso.show"
	ssoTest           action = "sso.test"
)

// subject is the user who attempts an action, reduced to the data needed for authorization.
type subject struct {
	key  bus.UserKey
	role bus.Role
}

// target describes the user and room that an action applies to, for authorization.
type target struct {
	user       bus.UserKey  // the affected user; zero: none, or an unknown one
	room       bus.RoomID   // the affected room
	role       bus.RoomRole // the caller's own role in that room; empty: not a member, or no such room
	everMember bool         // the caller is or was a member of that room, or is or was invited
	roomExists bool         // the room exists
	roomRecord bus.Room     // zero if the room does not exist

	// topics is set if the caller's membership is limited. The room's content is then closed to the caller, unless the
	// request obeys the limits. reads lists the topic filters that the response of such a request covers.
	topics      *bus.TopicPermissions
	obeysTopics bool
	reads       []string

	hidesFigures bool // the request names an application account whose figures the caller may not see
}

// checkRoomStatus returns an error if act is an action that the room no longer allows because it is missing,
// archived or purged. Users who were members when a room was archived can still read its files and messages. Presence ends
// with the room, because it shows what the members do in other rooms.
func (t target) checkRoomStatus(act action) error {
	switch act {
	default:
		return nil
	case roomPresence:
		if t.roomRecord.Status != bus.RoomActive {
			return bus.E(bus.Conflict, "room %s is archived, and no longer shows who is connected", t.room)
		}
		return nil
	case blobList, blobGet, blobPut, blobDelete:
	}
	switch {
	case !t.roomExists: // or its record cannot be read
		return roomNotFound(t.room)
	case t.roomRecord.Purged && act != blobGet: // which then finds no file
		return bus.E(bus.Conflict, "room %s was archived, and its content was purged", t.room)
	case t.roomRecord.Status != bus.RoomActive && act == blobPut: // deleting stays allowed, to remove a leaked password
		return bus.E(bus.Conflict, "room %s is archived", t.room)
	}
	return nil
}

// may checks whether user s may perform act on target t. It makes every authorization decision of the API, and returns
// nil, a bus.Forbidden error or a bus.NotFound error. It is called with the latest state before a response is sent and
// before each write.
//
// For any action on a room, a non-member gets bus.NotFound, with the same text as for a room that does not exist. A
// member who lacks the permission gets bus.Forbidden. An unknown action is forbidden to everybody.
func may(s subject, act action, t target) error {
	if s.role == bus.Auditor && isInspection(act) {
		return nil
	}
	switch act {
	case meShow, meEncryptionKey, meConsent, userShow, roomList, publishStreamOpen, admin.AccessRequestCreate:
		return nil // these concern the caller, or show only what the caller may see
	case userList, admin.UserAdd, admin.UserSet, admin.UserRevoke, admin.UserSuspend, admin.UserResume,
		connectionList, admin.ConnectionKick, admin.InviteCreate, inviteList, admin.InviteWithdraw, admin.InviteTakeOver,
		admin.InviteRenew, admin.AccountGrant, admin.AccountRevoke,
		issuerList, admin.IssuerSet, admin.IssuerRemove, admin.WorkloadSet, admin.WorkloadRevoke, workloadTest, machineCheck,
		roomListAll, auditList, auditVerify, clusterShow, ssoShow, ssoTest, admin.SSOSet:
		return forbidUnless(s.role == bus.Admin, "only an admin may do this")
	case admin.UserRotate, userAccess, loginList, admin.TokenCreate, admin.TokenRevoke:
		// The Store checks that an admin creates tokens only for machines.
		return forbidUnless(s.role == bus.Admin || s.key == t.user, "only an admin may do this for another user")
	case figuresList:
		return forbidUnless(!t.hidesFigures,
			"only admins, auditors and users with full or read-only access to an account may view its streams and consumers")
	case admin.RoomCreate:
		return forbidUnless(s.role == bus.Admin || s.key == t.user, "only an admin may create a room for another user")
	case roomShow, memberList, forwardList, roomKeys:
		return authorizeRoomManagement(s, t, t.role.Rank() > 0)
	case hookList: // hooks name topics
		if t.topics != nil && s.role != bus.Admin {
			return wholeRoomError(t.room)
		}
		return authorizeRoomManagement(s, t, t.role.Rank() > 0)
	case forwardSave: // only their own forwarders: the record contains the caller's key
		return authorizeRoomContent(s, t, true)
	case roomMessages: // messages are for members only; an admin has to join first, which the members see
		return authorizeRoomContent(s, t, true)
	case queueSettings, queueSet, queueDelete: // these reveal no job, so an admin need not be in the room
		return forbidUnless(s.role == bus.Admin, "only an admin may do this")
	case queueShow:
		return authorizeRoomContent(s, t, true)
	case queuePause, queueResume, queuePurge, queueRetry, queueDiscard, consumerList, consumerDelete:
		if err := authorizeRoomContent(s, t, true); err != nil {
			return err
		}
		return forbidUnless(t.role == bus.Owner, "only an owner of the room may do this")
	case roomPresence: // an admin who is no owner has the list of connections, but not the past
		if t.role.Rank() == 0 && s.role != bus.Admin {
			return roomNotFound(t.room)
		}
		return forbidUnless(t.role == bus.Owner, "only an owner of the room may see who is connected")
	case roomRekey, roomGrant: // an admin who is not an owner has no key to give
		if t.role.Rank() == 0 && s.role != bus.Admin {
			return roomNotFound(t.room)
		}
		if act == roomGrant && s.key == t.user && t.role.Rank() > 0 {
			return nil // after a new encryption key, members keep the room keys that they have
		}
		return forbidUnless(t.role == bus.Owner, "only an owner of the room may do this")
	case roomAudit, admin.RoomSet, admin.RoomArchive, admin.MemberSet, admin.HookCreate, admin.HookRenew, admin.HookRevoke:
		return authorizeRoomManagement(s, t, t.role == bus.Owner)
	case admin.RoomHide: // users may hide their own messages, even without the right to write
		return authorizeRoomManagement(s, t, t.role == bus.Owner || s.key == t.user)
	case admin.MemberAccept: // the Store checks whether the caller is invited
		if !t.everMember {
			return roomNotFound(t.room)
		}
		return nil
	case admin.MemberRemove:
		if s.key == t.user && t.everMember { // a member leaves; a former member may repeat that
			return nil
		}
		return authorizeRoomManagement(s, t, t.role == bus.Owner)
	case admin.AccessRequestDeny:
		if s.key == t.user { // requesters may withdraw, whether or not the room exists
			return nil
		}
		return authorizeRoomManagement(s, t, t.role == bus.Owner)
	case blobList, blobGet:
		return authorizeRoomContent(s, t, t.role.Rank() > 0)
	case blobPut, blobDelete:
		return authorizeRoomContent(s, t, t.role.MayPublish())
	}
	return bus.E(bus.Forbidden, "nobody may do this")
}

// isInspection reports whether act changes nothing, and returns no message, file, key or secret. An auditor may do all of these,
// and is a member in everything else.
func isInspection(act action) bool {
	switch act {
	case userList, userAccess, loginList, connectionList, inviteList, ssoShow, clusterShow, auditList, auditVerify,
		roomListAll, roomShow, memberList, hookList, forwardList, roomAudit, queueSettings, issuerList:
		return true
	}
	return false
}

func forbidUnless(allowed bool, otherwise string) error {
	if allowed {
		return nil
	}
	return bus.E(bus.Forbidden, "%s", otherwise)
}

// authorizeRoomManagement authorizes an action that manages a room. An admin is always authorized, and a non-member
// gets a bus.NotFound error. A member is authorized if allowed is true.
func authorizeRoomManagement(s subject, t target, allowed bool) error {
	switch {
	case s.role == bus.Admin:
		return nil
	case t.role.Rank() == 0 && s.role == bus.Auditor && t.roomExists: // an auditor can list the room, so "no room" would mislead
		return bus.E(bus.Forbidden, "you are not a member of room %s, and an auditor only sees its settings and members", t.room)
	case t.role.Rank() == 0:
		return roomNotFound(t.room)
	}
	return forbidUnless(allowed, "only an owner of the room or an admin may do this")
}

// authorizeRoomContent authorizes access to a room's messages or files. A member is authorized if allowed is true. A
// non-member gets a bus.NotFound error, even if they are an admin.
func authorizeRoomContent(s subject, t target, allowed bool) error {
	switch {
	case t.role.Rank() == 0 && s.role.MayInspect() && t.roomExists: // they can list all rooms, so this response reveals nothing
		return bus.E(bus.NotFound, "you are not a member of room %s, and only members may access its content", t.room).
			WithHint("unibusctl room members %s", t.room)
	case t.role.Rank() == 0:
		return roomNotFound(t.room)
	case t.topics != nil && !t.obeysTopics:
		return wholeRoomError(t.room)
	case !t.topics.Includes(&bus.TopicPermissions{Subscribe: t.reads}):
		return bus.E(bus.Forbidden, "you may not read this topic of room %s", t.room).WithHint("unibusctl room members %s", t.room)
	}
	return forbidUnless(allowed, "only a writer or an owner of the room may do this")
}

func roomNotFound(id bus.RoomID) error {
	return bus.E(bus.NotFound, "no room %s", id).WithRoomReason(bus.ReasonNoRoom, id).WithHint("unibusctl room list") // frozen text
}
