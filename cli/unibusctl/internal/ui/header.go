package ui

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/seal"
	"unibus.internal/internal/wording"
)

// headerData is the data shown on every page of the web UI: the user, the connection status and the list of rooms.
type headerData struct {
	Me              string               `json:"me"`
	NKey            string               `json:"nkey"`
	Admin           bool                 `json:"admin"`
	CanViewAsAdmin  bool                 `json:"inspects"` // the user may read what an admin reads
	CanViewAccounts bool                 `json:"accounts"` // the user may see application accounts
	ConnStatus      string               `json:"link"`     // status of the connection to the bus
	APIError        string               `json:"why"`      // why the API does not answer
	Shortcuts       string               `json:"keys"`
	Rooms           []roomSummary        `json:"rooms"`
	Invited         []bus.RoomInvitation `json:"invited"`

	Home           bus.AppAccount   `json:"home"`   // the account to which the user is confined, if any
	ViewedAccounts []bus.AppAccount `json:"viewed"` // see bus.UserDetail
	OwnedAccounts  []bus.AppAccount `json:"owned"`

	ClusterProblem string   `json:"short"` // the cluster's problem in two words
	IsStale        bool     `json:"stale"` // new messages cannot arrive
	ClusterDown    bool     `json:"off"`
	NodeStates     []string `json:"dots"` // state of each node
	NodeNames      []string `json:"names"`
}

type roomSummary struct {
	bus.RoomGrant
	IsState      bool          `json:"state,omitempty"`
	MayChat      bool          `json:"may_chat"` // the user may publish on the topic of chat messages
	Unread       int           `json:"unread"`
	Notify       bool          `json:"calls,omitempty"`  // notifications are enabled
	Notification *notification `json:"called,omitempty"` // the latest notification
}

func mayPublish(g bus.RoomGrant, topic string) bool {
	return g.Role.MayPublish() && g.Topics.MayPublish(topic)
}

func (rm *roomManager) isAdmin() bool {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	return rm.me != nil && rm.me.Role == bus.Admin
}

// isAdminOrAuditor reports whether the user may read everything that an admin can.
func (rm *roomManager) isAdminOrAuditor() bool {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	return rm.me != nil && rm.me.Role.MayInspect()
}

// hasAccounts reports whether there may be application accounts that the user can see.
func (rm *roomManager) hasAccounts() bool {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	return rm.me != nil && (rm.me.Role.MayInspect() || len(rm.me.Grants) > 0)
}

// loadHeader returns the data shown on every page: the user, their rooms, and the state of the connection and cluster.
// It uses cached state and makes no requests.
func (s *server) loadHeader(context.Context) (any, error) {
	header := headerData{
		NKey: s.API.Key().NKey(), Shortcuts: s.prefs.shortcuts(), Rooms: []roomSummary{}, Invited: []bus.RoomInvitation{},
		NodeStates: []string{}, NodeNames: []string{},
	}

	view := s.monitor.currentView()
	header.ClusterProblem = view.ShortSummary
	header.ClusterDown = view.Down
	for _, n := range view.Nodes {
		header.NodeStates = append(header.NodeStates, n.State)
		header.NodeNames = append(header.NodeNames, n.Name)
	}

	manager := s.manager
	manager.mu.Lock()
	defer manager.mu.Unlock()
	header.ConnStatus = string(manager.status)
	header.IsStale = view.HasNoQuorum || (manager.conn != nil && manager.status != client.Connected)
	if manager.meErr != nil {
		header.APIError = wording.Printable(manager.meErr.Error())
	}
	if manager.me == nil {
		return header, nil // the user's details haven't loaded yet
	}

	header.Me = string(manager.me.Handle)
	header.Admin = manager.me.Role == bus.Admin
	header.Invited = append(header.Invited, manager.me.Invitations...)

	// Admins and auditors may view everything. Other users see the application accounts only if they have a grant for
	// one.
	header.CanViewAsAdmin = manager.me.Role.MayInspect()
	header.CanViewAccounts = header.CanViewAsAdmin || len(manager.me.Grants) > 0 || manager.me.Home != ""
	header.ViewedAccounts = manager.me.ViewedAccounts
	header.OwnedAccounts = manager.me.OwnedAccounts

	header.Home = manager.me.Home
	if manager.me.DefaultAccount != "" {
		header.ConnStatus = "" // there is no connection to the rooms
	}

	for _, g := range manager.me.Rooms {
		r := roomSummary{RoomGrant: g, MayChat: mayPublish(g, topicText), Notify: s.prefs.notifyEnabled(g.Room)}
		if subscribed := manager.rooms[g.Room]; subscribed != nil {
			r.Unread = subscribed.unread()
			r.Notification = subscribed.notification
			r.IsState = subscribed.IsState()
		}
		header.Rooms = append(header.Rooms, r)
	}
	slices.SortFunc(header.Rooms, func(a, b roomSummary) int { return cmp.Compare(a.Room, b.Room) })
	return header, nil
}

// roomPage is what the page of a room shows beside the messages.
type roomPage struct {
	bus.RoomDetail
	Invited     []bus.MemberInfo `json:"invited"` // only for those who may withdraw an invitation
	Files       []bus.BlobInfo   `json:"files"`   // with the sizes of their contents; nil if the user may not list them
	Hooks       []bus.HookInfo   `json:"hooks"`
	Fingerprint string           `json:"number"` // fingerprint of an encrypted room, to compare with other members
	HasKey      bool             `json:"keyed"`  // the user has the key of the room, if it needs one
	KeyError    string           `json:"say"`    // why its key is not available

	Appointed     []ownerAppointment `json:"appointed"` // owners whom admins have appointed since the fingerprint was verified
	VerifyCommand string             `json:"verify"`    // the command that accepts them
}

// ownerAppointment records that an admin appointed a user as owner of a room.
type ownerAppointment struct {
	At    time.Time `json:"at"`
	Owner string    `json:"owner"`
	Admin string    `json:"admin"`
}

// loadRoomPage returns a room's members, files and webhooks. For an encrypted room, it adds the status of the room's
// key.
func (s *server) loadRoomPage(ctx context.Context, id bus.RoomID) (any, error) {
	if err := s.checkMaySeeRoom(ctx, id); err != nil {
		return nil, err
	}
	detail, err := s.API.Room(ctx, id)
	if err != nil {
		return nil, err
	}
	if r, err := s.manager.findRoom(id); err == nil {
		s.manager.cacheMembers(r, detail.Members)
	}

	detail.Members = slices.DeleteFunc(detail.Members, func(m bus.MemberInfo) bool {
		return m.UserStatus == bus.Revoked || m.Kind().IsHook() // revoked users are still in the list; hooks are shown separately
	})
	slices.SortFunc(detail.Members, func(a, b bus.MemberInfo) int { return cmp.Compare(a.Handle, b.Handle) })
	page := roomPage{RoomDetail: detail, Invited: []bus.MemberInfo{}, Hooks: []bus.HookInfo{}, HasKey: true}

	i := slices.IndexFunc(detail.Members, func(m bus.MemberInfo) bool { return m.SignPub == s.API.Key() })
	isOwner := i >= 0 && detail.Members[i].Role == bus.Owner
	if isOwner || s.manager.isAdmin() {
		if page.Invited, err = s.loadInvited(ctx, id); err != nil {
			return nil, err
		}
	}

	// Files and webhooks belong to the whole room, so a member who is limited to some topics doesn't get them.
	if i < 0 || detail.Members[i].Topics != nil {
		return page, nil
	}

	files, err := s.API.Blobs(ctx, id)
	if err != nil {
		return nil, err
	}
	page.Files = append([]bus.BlobInfo{}, files.Blobs...)
	if detail.Encrypted {
		for i, f := range page.Files {
			page.Files[i].Size = seal.FileContentSize(f.Size)
		}
	}
	if page.Hooks, err = s.API.Hooks(ctx, bus.HookQuery{Room: id}); err != nil {
		return nil, err
	}

	if detail.Encrypted && s.Bus.Keys != nil {
		s.addKeyStatus(ctx, id, &page)
	}
	return page, nil
}

// checkMaySeeRoom returns a bus.NotFound error if the API would hide a room from the user. It doesn't ask about the room,
// because the audit log would record a denial at each poll.
func (s *server) checkMaySeeRoom(ctx context.Context, id bus.RoomID) error {
	maySee := func() bool {
		_, isMember := s.manager.grantOf(id)
		return isMember || s.manager.isAdminOrAuditor()
	}
	if maySee() {
		return nil
	}

	if _, err := s.manager.refreshMe(ctx); err != nil { // the user may just have joined
		return err
	}
	if !maySee() {
		return bus.E(bus.NotFound, "you are not a member of room %s", id)
	}
	return nil
}

// loadInvited returns the users who have yet to accept their invitation to a room.
func (s *server) loadInvited(ctx context.Context, id bus.RoomID) ([]bus.MemberInfo, error) {
	all, err := s.API.Members(ctx, id, true /* include invited and former members */)
	invited := []bus.MemberInfo{}
	for _, m := range all {
		if m.Status == bus.Invited && m.UserStatus != bus.Revoked {
			invited = append(invited, m)
		}
	}
	return invited, err
}

// addKeyStatus adds the status of an encrypted room's key to its page. A failure is shown on the page.
func (s *server) addKeyStatus(ctx context.Context, id bus.RoomID, page *roomPage) {
	status, err := s.Bus.Keys.RoomStatus(ctx, id)
	if err != nil {
		page.KeyError = wording.Printable(err.Error())
	}
	page.Fingerprint = status.Number // the fingerprint that members compare
	page.HasKey = status.HasKey
	page.VerifyCommand = bus.Command("unibusctl room verify %s --yes", string(id))

	// List the owners whom admins have appointed since the members last compared the room's fingerprint.
	for _, a := range status.Appointed {
		page.Appointed = append(page.Appointed, ownerAppointment{a.At, nameAmong(page.Members, a.Owner), nameAmong(page.Members, a.Admin)})
	}
}

// nameAmong returns the display name of the member with this key, or else the key.
func nameAmong(members []bus.MemberInfo, key bus.UserKey) string {
	i := slices.IndexFunc(members, func(m bus.MemberInfo) bool { return m.SignPub == key })
	if i < 0 { // an admin need not be a member
		return key.NKey()
	}
	return members[i].DisplayName()
}
