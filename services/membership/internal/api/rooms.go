package api

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/room/files"
	"unibus.internal/internal/room/history"
	"unibus.internal/internal/room/roomkeys"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
	"unibus.internal/services/membership/internal/rooms/queues"
	"unibus.internal/services/membership/internal/rooms/recorder"
)

type roomPath struct {
	Room bus.RoomID `path:"room" json:"-"`
}

func (p *roomPath) target(c *caller) target { return c.roomTarget(p.Room, bus.UserKey{}) }

type memberPath struct {
	roomPath
	User apibody.UserName `path:"user" json:"-"`
}

func (p *memberPath) target(c *caller) target {
	return c.roomTarget(p.Room, c.lookupUserKey(p.User, p.Room))
}

// resolve checks that the room exists, and replaces the username in the path with that user's key.
func (p *memberPath) resolve(c *caller) error {
	if _, _, ok := c.state.Room(p.Room); !ok {
		return roomNotFound(p.Room)
	}
	u, err := c.findUser(p.User, p.Room)
	p.User = apibody.UserName(u.Key.NKey())
	return err
}

type roomsAnswer struct {
	Rooms []bus.RoomInfo `json:"rooms"`
	Next  string         `json:"next" doc:"The cursor for the next page. Pass it as the after parameter. Empty on the last page."`
}

type roomAnswer struct {
	Room        bus.RoomDetail `json:"room"`
	MemberCount int            `json:"member_count,omitempty" doc:"The number of current members, not counting webhooks."`

	Topics *bus.TopicPermissions `json:"topics,omitempty" doc:"The topics that the caller is restricted to in this room, with any {handle} placeholder in the patterns replaced by their username."`
}

func (r roomAnswer) Revision() uint64 { return r.Room.Revision }

type membersAnswer struct {
	Room    bus.RoomID       `json:"room" doc:"The ID of the room whose members are listed."`
	Members []bus.MemberInfo `json:"members"`
}

// roomTarget returns the authorization target for an action on user in room id, including the caller's current role
// there. The role is reported even for an archived room, so that an owner can repeat the archive request.
func (c *caller) roomTarget(id bus.RoomID, user bus.UserKey) target {
	t := target{room: id, user: user}
	membership, _, hasMembership := c.state.Membership(id, c.key)
	t.wasEverMember = hasMembership
	if membership.Status == bus.Present {
		t.callerRole = membership.Role
		t.topicLimits = access.TopicsOf(c.state, id, c.key)
	}
	t.roomRecord, _, t.roomExists = c.state.Room(id)
	return t
}

type listRoomsQuery struct {
	Limit int    `query:"limit" minimum:"1" maximum:"500" default:"100" doc:"The maximum number of items to return."`
	After string `query:"after" doc:"The pagination cursor. To get the next page, pass the value of next from the previous response."`
	All   bool   `query:"all" doc:"List all rooms, not just the caller's. Requires the admin or auditor role."`
}

// listRooms returns a page of the caller's rooms. With in.All it lists every room, which only admins and auditors may
// do.
func (a *api) listRooms(ctx context.Context, c *caller, in *listRoomsQuery) (roomsAnswer, error) {
	if in.All {
		if err := a.authorize(c, roomListAll, target{}); err != nil {
			return roomsAnswer{}, err
		}
	}
	rooms, next, err := c.admin.Rooms(ctx, bus.RoomQuery{All: in.All, After: in.After, Limit: in.Limit})
	return roomsAnswer{rooms, next}, err
}

type getRoomQuery struct {
	roomPath
	Brief bool `query:"brief" doc:"Return an empty member list, which is faster for a large room."`
}

// getRoom returns a room's settings, its number of members, and any topics that the caller is limited to. Unless
// in.Brief is set, it also lists the members.
func (a *api) getRoom(ctx context.Context, c *caller, in *getRoomQuery) (roomAnswer, error) {
	// A caller who is limited to some topics needs a client that supports that. The SDK fetches the room before it
	// publishes or subscribes, so this is where an older client learns that it can't be used.
	if err := c.requireTopicsFeature(in.Room); err != nil {
		return roomAnswer{}, err
	}

	topics := c.roomTarget(in.Room, bus.UserKey{}).topicLimits

	// Two fields are called Members. In RoomInfo it is a count, which becomes the second field of roomAnswer. In
	// RoomDetail it is the list, which stays empty in a brief answer.
	if info, ok := access.RoomInfo(c.state, in.Room); ok && in.Brief {
		return roomAnswer{bus.RoomDetail{RoomInfo: info, Members: []bus.MemberInfo{}}, info.Members /* MemberCount */, topics}, nil
	}

	detail, err := c.admin.Room(ctx, in.Room)
	detail.Members = c.visibleMembers(in.Room, detail.Members)
	return roomAnswer{detail, detail.RoomInfo.Members /* MemberCount */, topics}, err
}

type createRoomRequest struct{ apibody.CreateRoom }

func (r *createRoomRequest) target(c *caller) target {
	t := target{room: r.Room, user: c.key}
	if r.Owner != "" {
		t.user = c.lookupUserKey(r.Owner, "")
	}
	return t
}

// resolve replaces r.Owner with the key of the room's first owner, who is the caller by default.
func (r *createRoomRequest) resolve(c *caller) error {
	owner := r.target(c).user
	if owner == (bus.UserKey{}) {
		return c.userNotFound(r.Owner)
	}
	r.Owner = apibody.UserName(owner.NKey())
	return nil
}

// createRoom creates a room, after checking that its first owner has enough quota for it.
func (a *api) createRoom(ctx context.Context, c *caller, in *createRoomRequest) (bus.Change, error) {
	room := bus.NewRoom{
		Room: in.Room, Owner: string(in.Owner),
		Durable: in.Durable, Encrypted: in.Encrypted, Description: in.Description,
	}
	room.OpenQueues = in.RestrictQueues != nil && !*in.RestrictQueues
	if in.Retention != nil {
		room.Retention = *in.Retention
	}

	// Skip the quota check if the room exists, because the creation is then rejected anyway.
	if _, _, exists := a.view.State().Room(room.Room); !exists {
		reservedBytes := bus.Room{Durable: room.Durable, Retention: room.Retention}.ReservedBytes()
		release, err := a.quotas.checkRoomQuota(ctx, c, in.target(c).user, 1 /* new rooms */, reservedBytes /* in the cluster */, reservedBytes /* charged to the owner */)
		if err != nil {
			return bus.Change{}, err
		}
		defer release()
	}

	return c.admin.CreateRoom(ctx, room)
}

// roomContents gives package admin access to the messages and files of rooms.
type roomContents struct {
	*recorder.Recorder
	view  *lease.View
	blobs *files.Store
	store *change.Store
}

// keyPurgeTimeout is how long a purge waits for a room's keys to be deleted. A large room can have
// 100,000.
const keyPurgeTimeout = 2 * time.Second

// Purge deletes a room's messages, files and encryption keys. Anything that it fails to delete is removed later in the
// background, by a recorder or by the periodic cleanup of files and keys.
func (c roomContents) Purge(ctx context.Context, id bus.RoomID) (err error) {
	room, _, _ := c.view.State().Room(id)
	if room.Durable {
		err = c.Recorder.Purge(ctx, id)
	}
	err = errors.Join(err, c.blobs.PurgeRoom(ctx, id))

	// Delete the keys only after the content, and only if the room's record already says that it is purged.
	if err == nil && room.Encrypted && room.Purged {
		pruneCtx, cancel := context.WithTimeout(ctx, keyPurgeTimeout)
		defer cancel()
		_, _ = roomkeys.PruneKeys(pruneCtx, c.store, room, nil) // the periodic cleanup removes any keys that are left
	}
	return err
}

type patchRoomRequest struct {
	roomPath
	apibody.PatchRoom
	IfMatch schema.RevisionTag `header:"If-Match" json:"-"`
}

// check validates the name of the grant_to room, and rejects a request that changes nothing.
func (r *patchRoomRequest) check(*caller) error {
	if r.GrantTo != nil && *r.GrantTo != "" {
		if _, err := bus.ParseRoomID(*r.GrantTo); err != nil {
			return err
		}
	}
	if r.Description == nil && r.Retention == nil && r.GrantTo == nil && r.RestrictQueues == nil && !r.Durable {
		return invalidf("there is nothing to change")
	}
	return nil
}

// patchRoom changes a room's settings. If that changes how much space the room reserves, it first checks the caller's
// quota.
func (a *api) patchRoom(ctx context.Context, c *caller, in *patchRoomRequest) (bus.Change, error) {
	patch := bus.RoomPatch{
		Description: in.Description, Durable: in.Durable, Retention: in.Retention,
		GrantTo: (*bus.RoomID)(in.GrantTo), Revision: in.IfMatch.Revision(),
	}
	patch.RestrictQueues = in.RestrictQueues

	// If the patch is invalid or the room isn't active, skip the quota check and leave the error to PatchRoom.
	room, _, _ := a.view.State().Room(in.Room)
	if patched, err := patch.Apply(room); err == nil && patched.ReservedBytes() != room.ReservedBytes() && room.Status == bus.RoomActive {
		release, err := a.quotas.checkRoomGrowth(ctx, c, room, patched.ReservedBytes())
		if err != nil {
			return bus.Change{}, err
		}
		defer release()
	}

	return c.admin.PatchRoom(ctx, in.Room, patch)
}

type archiveRoomRequest struct {
	roomPath
	Messages string `query:"messages" enum:"keep,purge" default:"keep" doc:"Whether to keep the room's stored messages and files for its final members to read, or to delete them permanently (purge)."`
}

type listMessagesQuery struct {
	roomPath
	After  uint64             `query:"after" doc:"Only return messages with a higher sequence number than this."`
	Since  time.Time          `query:"since" doc:"Only return messages stored since this time. If set, after is ignored."`
	Newest bool               `query:"newest" doc:"Return the most recent messages. If set, after and since are ignored."`
	Limit  int                `query:"limit" minimum:"1" maximum:"1000" default:"100" doc:"The maximum number of items to return."`
	Topic  schema.TopicFilter `query:"topic"`

	readTopics []string // the topic filters that the page covers; empty until it is read
}

func (q *listMessagesQuery) target(c *caller) target { return c.topicTarget(q.Room, q.readTopics...) }

type messagesAnswer struct {
	Room      bus.RoomID          `json:"room" doc:"The ID of the room that the messages were read from."`
	Messages  []bus.StoredMessage `json:"messages"`
	Hidden    []uint64            `json:"hidden" doc:"The sequence numbers of messages that were deliberately deleted."`
	Last      uint64              `json:"last" doc:"If the request had the parameter newest=true, the sequence number of the room's newest message, even if it is no longer stored."`
	Lost      []history.Gap       `json:"lost" doc:"Ranges of sequence numbers whose messages the cluster has lost."`
	Skipped   []history.Gap       `json:"skipped,omitempty" doc:"Ranges of sequence numbers that the room skipped when it was restored from a backup. They aren't lost messages. Unless the request had newest=true, this may be left out if none of them is in the page."`
	State     bool                `json:"state,omitempty" doc:"True if gaps in this page's sequence numbers are expected, and don't mean data loss. Either the room deletes messages once a newer value replaces them or its work queues have processed them, or a restore skipped those numbers."`
	ExpiredTo uint64              `json:"expired_to,omitempty" doc:"Messages up to this sequence number have expired or been deleted. Only set if you can't tell this from the first message returned, because the room is empty or the results are filtered by topic."`
	Filtered  bool                `json:"filtered,omitempty" doc:"True if the results are filtered by the topic parameter or the caller's topic permissions, so gaps in the sequence numbers are expected."`
	Through   uint64              `json:"through,omitempty" doc:"If the request's topic parameter or your topic permissions filter the results, how far the server searched: the page contains every matching message up to this sequence number."`
}

// listMessages returns a page of a durable room's stored messages. It includes only the topics that the query selects
// and that the caller may read.
func (a *api) listMessages(ctx context.Context, c *caller, in *listMessagesQuery) (messagesAnswer, error) {
	out := messagesAnswer{Room: in.Room, Messages: []bus.StoredMessage{}, Hidden: []uint64{}, Lost: []history.Gap{}}
	room, _, ok := c.state.Room(in.Room)
	switch {
	case !ok:
		return out, roomNotFound(in.Room)
	case !room.Durable:
		return out, change.NotDurableError(in.Room)
	case room.Purged:
		return out, nil
	}

	topicLimits := access.TopicsOf(c.state, in.Room, c.key)

	// Work out which topics to read. They are stored in the request, because the framework authorizes the request again
	// before it sends the response, and then checks that the caller may still read them.
	in.readTopics = topicLimits.Readable(cmp.Or(string(in.Topic), ">"))
	filtered := topicLimits != nil || in.Topic != ""

	var page recorder.Page

	// A caller who is limited to some topics needs a client that supports that. An older client would report the other
	// topics' sequences as gaps.
	err := c.requireTopicsFeature(in.Room)
	switch {
	case err != nil: // read nothing, and return the error at the end
	case filtered && in.Newest:
		page, err = a.recorder.LatestMatching(ctx, in.Room, in.readTopics, in.Limit)
	case filtered:
		page, err = a.recorder.Matching(ctx, in.Room, in.readTopics, in.After, in.Since, in.Limit)
	case in.Newest:
		page, err = a.recorder.Latest(ctx, in.Room, in.Limit)
	default:
		page, err = a.recorder.Messages(ctx, in.Room, in.After, in.Since, in.Limit)
	}

	// Besides the messages, the answer explains the sequence numbers that are missing from the page.
	return messagesAnswer{
		Room: in.Room, Messages: page.Messages,
		Hidden: page.Hidden, // deleted by a user
		Last:   page.Last, Lost: page.Lost, Skipped: history.GapsOf(page.Skipped),
		State:     room.Retention.IsSparse() || page.OnlySkips, // the gaps are normal
		ExpiredTo: page.ExpiredTo,                              // the messages up to here are gone
		Filtered:  filtered, Through: page.Through,             // if filtered, the page has all matching messages up to Through
	}, err
}

type messagePath struct {
	roomPath
	Seq uint64 `path:"seq" minimum:"1"`

	sender bus.UserKey // the sender's newest key; zero until it is looked up
}

func (p *messagePath) target(c *caller) target { return c.roomTarget(p.Room, p.sender) }

// hideMessage deletes one message from a durable room, along with the dead letters and retries that contain a copy of
// it.
//
// The caller is authorized twice. The first check, before this handler runs, gives a non-member the same response as
// for an unknown room. Only then does hideMessage look up the message's sender and check the permission to delete,
// which depends on the sender.
func (a *api) hideMessage(x *exchange, in *messagePath) error {
	c := x.caller
	room, _, ok := c.state.Room(in.Room)
	switch {
	case !ok:
		return roomNotFound(in.Room)
	case !room.Durable || room.Purged:
		return bus.E(bus.Conflict, "room %s has no stored messages", in.Room)
	}

	sender, job, err := a.findSender(x.r.Context(), room, in.Seq)

	// Every member can see that a message is already deleted, and may repeat the request to confirm the change. Use the
	// room's current record, because an earlier attempt of this request may have finished during the lookup.
	if current, _, _ := a.view.State().Room(in.Room); bus.CodeOf(err) == bus.NotFound && current.Hidden.Has(in.Seq) {
		sender = c.key
		err = nil
	}
	if err != nil {
		return err
	}

	in.sender = c.state.NewestKey(sender)
	if err := a.authorizeRequest(c, audit.RoomHide, in); err != nil {
		return err
	}

	return a.applyChange(x, http.StatusOK, audit.RoomHide, func(ctx context.Context) (any, error) {
		result, err := a.hideOneMessage(ctx, c, in.Room, in.Seq)
		if err != nil {
			return result, err
		}

		// Look for copies only now, because a deleted job gets no more dead letters.
		copies, err := a.copiesOf(ctx, room, job)
		if err != nil {
			return result, bus.E(bus.Unavailable, "message %d is deleted, but a dead letter may "+
				"still contain a copy of it: %w", in.Seq, err).WithHint("repeat it")
		}
		for _, seq := range copies.Seqs {
			copyResult, err := a.hideOneMessage(ctx, c, in.Room, seq)
			if err != nil {
				return result, err
			}
			result.Verified = result.Verified && copyResult.Verified // confirmed only if every deletion is
		}
		return result, nil
	})
}

// findSender returns the sender of message seq in a room, because the sender may delete it.
//
// Queue jobs are a special case. unibus copies a failed job into a dead letter or a retry, and those copies belong to
// the job's original sender, even after the job is gone. In that case job is the job's sequence number. Otherwise it is
// seq. After an error, the other results mean nothing.
func (a *api) findSender(ctx context.Context, room bus.Room, seq uint64) (sender bus.UserKey, job uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, a.changeTimeout)
	defer cancel()

	sender, err = a.recorder.Sender(ctx, room.ID, seq)

	// The room itself removes some messages, such as finished jobs. Messages that a user has deleted are listed in
	// Hidden instead.
	wasRemovedByRoom := bus.CodeOf(err) == bus.NotFound && !room.Hidden.Has(seq)

	// In the ordinary case, pass on the result of the lookup, including any error.
	if !wasRemovedByRoom && sender != bus.SystemKey() {
		return sender, seq, err
	}

	// Either the message may be a finished job, or unibus wrote it and it may be a copy of a job. The job's copies name
	// the original sender.
	copies, lookupErr := a.copiesOf(ctx, room, seq)
	if len(copies.Seqs) == 0 { // it isn't such a job or copy after all
		return sender, seq, cmp.Or(lookupErr, err)
	}
	return copies.Sender, copies.Job, lookupErr
}

// hideOneMessage records that a stored message is deleted, and notifies the recorder, which stores the room's messages.
func (a *api) hideOneMessage(ctx context.Context, c *caller, room bus.RoomID, seq uint64) (bus.Change, error) {
	result, err := c.admin.DeleteMessage(ctx, room, seq)
	if err == nil {
		a.recorder.NotifyHidden(room, seq)
	}
	return result, err
}

// copiesOf returns the dead letters and retries that contain a copy of a message.
func (a *api) copiesOf(ctx context.Context, room bus.Room, seq uint64) (queues.Copies, error) {
	if room.Encrypted || room.Retention.State { // such rooms have no queues
		return queues.Copies{}, nil
	}
	return a.queues.CopiesOf(ctx, room.ID, seq)
}

type listMembersQuery struct {
	roomPath
	All bool `query:"all" doc:"Also list invited users and former members."`

	User   apibody.UserName `query:"user" doc:"Only list this user. If owners is true, the room's owners are listed too."`
	Owners bool             `query:"owners" doc:"Only list the room's current owners, plus the user given in the user parameter."`
}

// listMembers returns a room's members, adapted to what the caller may see. in.User and in.Owners narrow the list.
func (a *api) listMembers(ctx context.Context, c *caller, in *listMembersQuery) (membersAnswer, error) {
	if _, _, ok := c.state.Room(in.Room); ok && (in.User != "" || in.Owners) {
		members := access.SelectMembers(c.state, in.Room, in.All, string(in.User), in.Owners)
		return membersAnswer{in.Room, c.visibleMembers(in.Room, members)}, nil
	}
	members, err := c.admin.Members(ctx, in.Room, in.All)
	return membersAnswer{in.Room, c.visibleMembers(in.Room, members)}, err
}

type setMemberRequest struct {
	memberPath
	apibody.SetMember
}

// check verifies the request's admission, if it has one. An admission is the caller's signed statement that the new
// member may receive an encrypted room's key.
func (r *setMemberRequest) check(c *caller) error {
	if len(r.Admission) == 0 {
		return nil
	}
	if admission, err := seal.ParseAdmission(r.Admission); err != nil || admission.Owner != c.key || admission.Room != r.Room {
		return invalidf("the admission is invalid, or was not signed by the caller for this room")
	}
	return nil
}

func (a *api) setMember(ctx context.Context, c *caller, in *setMemberRequest) (bus.Change, error) {
	return c.admin.AdmitMember(ctx, in.Room, string(in.User), in.grant())
}

func (r *setMemberRequest) grant() bus.MemberGrant {
	return bus.MemberGrant{
		Role: r.Role, ExpiresAt: r.ExpiresAt, Admission: r.Admission, Asked: r.Asked, Topics: r.Topics, AllTopics: r.AllTopics,
		Replace: r.Replace, Afterwards: r.Afterwards,
	}
}

// roomOperations returns the routes for rooms. Each has a spec for the OpenAPI document, the permission that it
// requires, and its handler. There are four constructors:
//
//   - readOperation answers from this node's in-memory copy of the access records.
//   - queryOperation needs other data, and may be slow.
//   - writeOperation changes something.
//   - newOperation leaves the response to the handler.
//
// LeaseOnly in a spec means that the node may serve the request without first checking that it has a quorum.
func roomOperations() []operation {
	notFoundErrors := []int{http.StatusNotFound}
	writeErrors := []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict}
	return []operation{
		writeOperation(route.Spec{
			ID: "createRoom", Method: http.MethodPost, Path: "/v1/rooms", Tag: "rooms", Summary: "Create a room",
			Detail: "A room is a members-only message channel. Any user can create one, and becomes its owner. A room's ID " +
				"can never be reused, even after the room is archived (closed permanently).",
			Body: createRoomRequest{Room: "ops", Description: "what happens on the machines"},
		}, http.StatusCreated, audit.RoomCreate, (*api).createRoom),
		readOperation(route.Spec{
			ID: "listRooms", Method: http.MethodGet, Path: "/v1/rooms", Tag: "rooms", Summary: "List rooms",
			Detail: "Returns your rooms, including archived ones, sorted by room ID. Admins and auditors can pass `all=true` " +
				"to list every room. " + pagingNote,
			Response: roomsAnswer{[]bus.RoomInfo{exampleRoom}, "" /* no next page */}, Errors: []int{http.StatusForbidden},
		}, roomList, (*api).listRooms),
		readOperation(route.Spec{
			ID: "showRoom", Method: http.MethodGet, Path: "/v1/rooms/{room}", Tag: "rooms", Summary: "Show a room and its members",
			Detail:   "Available to the room's members, admins and auditors. " + notFoundNote,
			Response: roomAnswer{exampleRoomDetail, 1 /* member count */, nil /* topic limits */},
			Errors:   []int{http.StatusForbidden, http.StatusNotFound},
		}, roomShow, (*api).getRoom),
		writeOperation(route.Spec{
			ID: "changeRoom", Method: http.MethodPatch, Path: "/v1/rooms/{room}", Tag: "rooms",
			Summary: "Change a room's settings",
			Detail: "Available to the room's owners and to admins. If you send `If-Match` and the room has changed since that " +
				"revision, you get status 409. " + notFoundNote,
			Body: map[string]any{"description": "nightly jobs"},
		}, http.StatusOK, audit.RoomSet, (*api).patchRoom),
		writeOperation(route.Spec{
			ID: "archiveRoom", Method: http.MethodDelete, Path: "/v1/rooms/{room}", Tag: "rooms",
			Summary: "Archive a room permanently",
			Detail: "Available to the room's owners and to admins. Nobody can publish to an archived room. Its members can " +
				"still read its messages and files, unless you delete them with the query parameter `messages=purge`. " +
				auditNote + " " + notFoundNote,
		}, http.StatusOK, audit.RoomArchive, func(_ *api, ctx context.Context, c *caller, in *archiveRoomRequest) (bus.Change, error) {
			return c.admin.ArchiveRoom(ctx, in.Room, in.Messages == "purge")
		}),
		queryOperation(route.Spec{
			ID: "listMessages", Method: http.MethodGet, Path: "/v1/rooms/{room}/messages", Tag: "rooms",
			Summary: "Read a room's stored messages",
			Detail: "Available to the room's members, even after the room is archived. Admins must join the room first. " +
				"Messages are sorted by sequence number. To get the next page, pass the last sequence number as `after`, " +
				"until a page is empty. A gap in the sequence numbers means that a message was deliberately deleted (listed " +
				"in `hidden`), was lost by the cluster (listed in `lost`) or has expired. A new message can take a moment to " +
				"appear. " + notFoundNote,
			Response: messagesAnswer{
				Room: "ops", Messages: []bus.StoredMessage{exampleMessage}, Hidden: []uint64{}, Lost: []history.Gap{{First: 7, Last: 9}},
			},
			Errors: []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict},
		}, roomMessages, (*api).listMessages),
		lastMessageOperation(),
		// The permission to delete depends on the message's sender, so the handler checks it. The route itself only
		// requires roomShow, which makes the room look unknown to outsiders.
		newOperation[messagePath, bus.Change](route.Spec{
			ID: "hideMessage", Method: http.MethodDelete, Path: "/v1/rooms/{room}/messages/{seq}", Tag: "rooms",
			Summary: "Delete a stored message",
			Detail: "Available to the message's sender, the room's owners and admins. Use it if someone has published a " +
				"password by mistake, for example. If the message is a job in a work queue, the copies made when it failed " +
				"or was retried are deleted too. The message immediately disappears from responses, subscriptions and new " +
				"backups, and is erased from disk by the time in the response's `gone_by` field. Clients that already " +
				"received it, and older backups, still have it. " + auditNote + " " + notFoundNote,
			Response: exampleChange, Errors: writeErrors,
		}, roomShow, []int{http.StatusOK, http.StatusAccepted}, (*api).hideMessage),
		readOperation(route.Spec{
			ID: "listMembers", Method: http.MethodGet, Path: "/v1/rooms/{room}/members", Tag: "rooms",
			Summary:  "List a room's members",
			Detail:   "Available to the room's members, admins and auditors. " + notFoundNote,
			Response: membersAnswer{"ops", []bus.MemberInfo{exampleMember}}, Errors: notFoundErrors,
		}, memberList, (*api).listMembers),
		writeOperation(route.Spec{
			ID: "setMember", Method: http.MethodPut, Path: "/v1/rooms/{room}/members/{user}", Tag: "rooms",
			Summary: "Add a member, or change their role",
			Detail: "Available to the room's owners and to admins. If an owner adds a user who doesn't accept the " +
				"invitation automatically (see `PUT /v1/me/consent`), the response has `invited: true`, and the user must " +
				"accept before they become a member. There is a rate limit: an owner can add or promote the same user at " +
				"most three times in ten minutes. " + notFoundNote,
			Body: setMemberRequest{Role: bus.Writer}, LeaseOnly: true,
		}, http.StatusOK, audit.MemberSet, (*api).setMember),
		memberPreviewOperation(),
		writeOperation(route.Spec{
			ID: "acceptRoom", Method: http.MethodPost, Path: "/v1/rooms/{room}/accept", Tag: "rooms",
			Summary: "Accept an invitation to a room",
			Detail:  "You must have a pending invitation to the room. To list your invitations, call `GET /v1/me`. " + notFoundNote,
			Errors:  []int{http.StatusNotFound, http.StatusConflict},
		}, http.StatusOK, audit.MemberAccept, func(_ *api, ctx context.Context, c *caller, in *roomPath) (bus.Change, error) {
			return c.admin.AcceptRoom(ctx, in.Room)
		}),
		writeOperation(route.Spec{
			ID: "removeMember", Method: http.MethodDelete, Path: "/v1/rooms/{room}/members/{user}", Tag: "rooms",
			Summary:   "Remove a member, leave a room, or decline an invitation",
			Detail:    "The room's owners and admins can remove anyone, and other users can remove themselves. " + auditNote + " " + notFoundNote,
			LeaseOnly: true,
		}, http.StatusOK, audit.MemberRemove, func(_ *api, ctx context.Context, c *caller, in *memberPath) (bus.Change, error) {
			return c.admin.RemoveMember(ctx, in.Room, string(in.User))
		}),
	}
}
