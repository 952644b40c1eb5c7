package api

import (
	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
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
	appStatsList      action = "figures.list" // statistics of the streams and consumers in application accounts
	loginList         action = "login.list"   // grants, login tokens and workload logins
	issuerList        action = "issuer.list"
	workloadTest      action = "workload.test"
	machineCheck      action = "machine.check"
	grantPreview      action = "account.preview"
	serviceCreate     action = "service.create"
	planPreview       action = "access.preview"
	memberPreview     action = "member.preview"
	connectionList    action = "connection.list"
	inviteList        action = "invite.list"
	inviteRedeem      action = audit.InviteRedeem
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

// principal is the user who attempts an action, reduced to the data needed for authorization.
type principal struct {
	key  bus.UserKey
	role bus.Role
}

// target describes the user, room and application account that an action applies to, for authorization.
type target struct {
	user          bus.UserKey  // the affected user; zero: none, or an unknown one
	room          bus.RoomID   // the affected room
	callerRole    bus.RoomRole // the caller's role in that room; empty if the caller is not a member or there is no such room
	wasEverMember bool         // the caller is or was a member of that room, or is or was invited
	roomExists    bool         // the room exists
	roomRecord    bus.Room     // zero if the room does not exist

	// topicLimits is set if the caller's membership is limited to some topics. The caller may then access the room's
	// content only through requests that honor those limits. readFilters lists the topic filters that the response to
	// such a request covers.
	topicLimits       *bus.TopicPermissions
	honorsTopicLimits bool
	readFilters       []string

	account  bus.AppAccount // the application account to which the request is confined, if any
	standing standing       // the caller's standing in that account
	notFound error          // replaces a denial, if the request names an object that is missing or in another account

	statsForbidden bool // the request names an application account whose statistics the caller may not see
}

// checkRoomStatus returns an error if the target room no longer allows act because it is missing, archived or purged.
// Only presence and file actions are restricted. Users who were members when a room was archived can still read its
// files and messages.
func (t target) checkRoomStatus(act action) error {
	// Sort the actions into three groups.
	switch act {
	default: // most actions don't depend on the room's status
		return nil
	case roomPresence:
		// Presence is unavailable after archiving, because it would show what the members do in other rooms.
		if t.roomRecord.Status != bus.RoomActive {
			return bus.E(bus.Conflict, "room %s is archived, and no longer shows who is connected", t.room)
		}
		return nil
	case blobList, blobGet, blobPut, blobDelete: // file actions go on to the checks below
	}

	// Check a file action.
	switch {
	case !t.roomExists: // missing, or its record can't be read
		return roomNotFound(t.room)
	case t.roomRecord.Purged && act != blobGet: // a download goes ahead, and finds no file
		return bus.E(bus.Conflict, "room %s was archived, and its content was purged", t.room)
	case t.roomRecord.Status != bus.RoomActive && act == blobPut: // deleting stays allowed, to remove a leaked password
		return bus.E(bus.Conflict, "room %s is archived", t.room)
	}
	return nil
}

// checkPermission checks whether the user who attempts act may perform it on target t. It makes every authorization
// decision of the API, and returns nil, a bus.Forbidden error or a bus.NotFound error. It is called with the latest
// state before a response is sent and before each write.
//
// For any action on a room, a non-member (whose role has rank 0) gets bus.NotFound, with the same text as for a room
// that does not exist. A member who lacks the permission gets bus.Forbidden. An unknown action is forbidden to
// everybody.
func checkPermission(who principal, act action, t target) error {
	if who.role == bus.Auditor && isAllowedForAuditors(act) {
		return nil
	}
	if t.isAllowedByStanding(act) {
		return nil
	}
	if err := checkRoles(who, act, t); err != nil {
		return t.explainDenial(act, err)
	}
	return nil
}

// checkRoles is the part of checkPermission that depends on the user's roles in the cluster and in the target room.
func checkRoles(who principal, act action, t target) error {
	switch act {
	case meShow, meEncryptionKey, meConsent, userShow, roomList, publishStreamOpen, audit.AccessRequestCreate:
		return nil // these concern the caller, or show only what the caller may see
	case userList, audit.UserAdd, audit.UserSet, audit.UserRevoke, audit.UserSuspend, audit.UserResume, audit.UserKeepSecrets,
		audit.ConnectionKick, audit.InviteCreate, inviteList, audit.InviteWithdraw, audit.InviteTakeOver,
		audit.InviteRenew, audit.AccountGrant, grantPreview, planPreview, audit.AccountRevoke, serviceCreate,
		issuerList, audit.IssuerSet, audit.IssuerRemove, audit.WorkloadSet, audit.WorkloadRevoke, workloadTest, machineCheck,
		roomListAll, auditList, auditVerify, clusterShow, ssoShow, ssoTest, audit.SSOSet:
		return forbidUnless(who.role == bus.Admin, "only an admin may do this")
	case audit.UserRotate, userAccess, loginList, audit.TokenCreate, audit.TokenRotate, audit.TokenRevoke:
		// The Store checks that an admin creates tokens only for machines.
		return forbidUnless(who.role == bus.Admin || who.key == t.user, "only an admin may do this for another user")
	case connectionList:
		return forbidUnless(who.role == bus.Admin || who.key == t.user,
			"you may only see your own connections, and those to accounts in which you have full or read-only access")
	case appStatsList:
		return forbidUnless(!t.statsForbidden,
			"only admins, auditors and users with full or read-only access to an account may view its streams and consumers")
	case audit.RoomCreate:
		return forbidUnless(who.role == bus.Admin || who.key == t.user, "only an admin may create a room for another user")
	case roomShow, memberList, forwardList, roomKeys:
		return authorizeRoomManagement(who, t, t.callerRole.Rank() > 0)
	case hookList: // hook names reveal topics
		if t.topicLimits != nil && who.role != bus.Admin {
			return wholeRoomError(t.room)
		}
		return authorizeRoomManagement(who, t, t.callerRole.Rank() > 0)
	case forwardSave: // callers can save only their own forwarders, because the record contains their key
		return authorizeRoomContent(who, t)
	case roomMessages: // messages are for members only; an admin has to join first, which the members see
		return authorizeRoomContent(who, t)
	case queueSettings, queueSet, queueDelete: // these reveal no job, so an admin need not be in the room
		return forbidUnless(who.role == bus.Admin, "only an admin may do this")
	case queueShow:
		return authorizeRoomContent(who, t)
	case queuePause, queueResume, queuePurge, queueRetry, queueDiscard, consumerList, consumerDelete:
		if err := authorizeRoomContent(who, t); err != nil {
			return err
		}
		return forbidUnless(t.callerRole == bus.Owner, "only an owner of the room may do this")
	case roomPresence: // an admin who isn't an owner can list the current connections, but not the history
		if t.callerRole.Rank() == 0 && who.role != bus.Admin {
			return roomNotFound(t.room)
		}
		return forbidUnless(t.callerRole == bus.Owner, "only an owner of the room may see who is connected")
	case roomRekey, roomGrant: // an admin who is not an owner has no key to give
		if t.callerRole.Rank() == 0 && who.role != bus.Admin {
			return roomNotFound(t.room)
		}

		// This lets members re-encrypt the room keys that they already have for their new encryption key.
		if act == roomGrant && who.key == t.user && t.callerRole.Rank() > 0 {
			return nil
		}
		return forbidUnless(t.callerRole == bus.Owner, "only an owner of the room may do this")
	case roomAudit, audit.RoomSet, audit.RoomArchive, audit.MemberSet, memberPreview, audit.HookCreate, audit.HookRenew, audit.HookRevoke,
		audit.HookEndOldSecret:
		return authorizeRoomManagement(who, t, t.callerRole == bus.Owner)
	case audit.RoomHide: // users may delete their own messages, even without permission to write
		return authorizeRoomManagement(who, t, t.callerRole == bus.Owner || who.key == t.user)
	case audit.MemberAccept: // the Store checks whether the caller is invited
		if !t.wasEverMember {
			return roomNotFound(t.room)
		}
		return nil
	case audit.MemberRemove:
		if who.key == t.user && t.wasEverMember { // a member leaves; a former member may repeat that
			return nil
		}
		return authorizeRoomManagement(who, t, t.callerRole == bus.Owner)
	case audit.AccessRequestDeny:
		if who.key == t.user { // requesters may withdraw, whether or not the room exists
			return nil
		}
		return authorizeRoomManagement(who, t, t.callerRole == bus.Owner)
	case blobList, blobGet:
		return authorizeRoomContent(who, t)
	case blobPut, blobDelete:
		if err := authorizeRoomContent(who, t); err != nil {
			return err
		}
		return forbidUnless(t.callerRole.MayPublish(), "only a writer or an owner of the room may do this")
	}
	return bus.E(bus.Forbidden, "nobody may do this")
}

// isAllowedForAuditors reports whether an auditor may always perform act. These actions change nothing, and return no
// message, file, key or secret. For all other actions, an auditor is treated like an ordinary user.
func isAllowedForAuditors(act action) bool {
	switch act {
	case userList, userAccess, loginList, connectionList, inviteList, ssoShow, clusterShow, auditList, auditVerify,
		roomListAll, roomShow, memberList, hookList, forwardList, roomAudit, queueSettings, issuerList, planPreview:
		return true
	}
	return false
}

func forbidUnless(allowed bool, message string) error {
	if allowed {
		return nil
	}
	return bus.E(bus.Forbidden, "%s", message)
}

// authorizeRoomManagement authorizes an action that manages a room. An admin is always authorized, and a non-member
// (whose role has rank 0) gets a bus.NotFound error. A member is authorized if roleSuffices is true.
func authorizeRoomManagement(user principal, t target, roleSuffices bool) error {
	switch {
	case user.role == bus.Admin:
		return nil
	case t.callerRole.Rank() == 0 && user.role == bus.Auditor && t.roomExists:
		// An auditor can list the room, so "no room" would mislead.
		return bus.E(bus.Forbidden, "you are not a member of room %s, and an auditor only sees its settings and members", t.room)
	case t.callerRole.Rank() == 0:
		return roomNotFound(t.room)
	}
	return forbidUnless(roleSuffices, "only an owner of the room or an admin may do this")
}

// authorizeRoomContent authorizes access to a room's messages or files. A non-member (whose role has rank 0) gets a
// bus.NotFound error, even if they are an admin. A member with any role is authorized if the request stays
// within any topics that they are limited to.
func authorizeRoomContent(user principal, t target) error {
	switch {
	case t.callerRole.Rank() == 0 && user.role.MayInspect() && t.roomExists:
		// Admins and auditors can list all rooms, so this response reveals nothing.
		return bus.E(bus.NotFound, "you are not a member of room %s, and only members may access its content", t.room).
			WithHint("unibusctl room members %s", t.room)
	case t.callerRole.Rank() == 0:
		return roomNotFound(t.room)
	// topicLimits is set for a member who may use only some topics. Such a member can make only the kinds of request
	// that filter by topic, and the topics that the request reads (readFilters) must be within the limits. Nil limits
	// include everything.
	case t.topicLimits != nil && !t.honorsTopicLimits:
		return wholeRoomError(t.room)
	case !t.topicLimits.Includes(&bus.TopicPermissions{Subscribe: t.readFilters}):
		return bus.E(bus.Forbidden, "you may not read this topic of room %s", t.room).WithHint("unibusctl room members %s", t.room)
	}
	return nil
}

func roomNotFound(id bus.RoomID) error {
	return bus.E(bus.NotFound, "no room %s", id).WithRoomReason(bus.ReasonNoRoom, id).WithHint("unibusctl room list")
}
