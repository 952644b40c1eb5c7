package ui

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/term"
)

// head is the data that every page shows.
type head struct {
	Me      string               `json:"me"`
	NKey    string               `json:"nkey"`
	Admin   bool                 `json:"admin"`
	Link    string               `json:"link"` // status of the connection to the bus
	Why     string               `json:"why"`  // why the API does not answer
	Keys    string               `json:"keys"`
	Rooms   []heardRoom          `json:"rooms"`
	Invited []bus.RoomInvitation `json:"invited"`

	Short string   `json:"short"` // the problem of the cluster in two words
	Off   bool     `json:"off"`
	Dots  []string `json:"dots"` // state of each node
	Names []string `json:"names"`
}

type heardRoom struct {
	bus.RoomGrant
	Unread int   `json:"unread"`
	Calls  bool  `json:"calls,omitempty"`  // notifications are enabled
	Called *call `json:"called,omitempty"` // the latest notification
}

func (t *talk) admin() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.me != nil && t.me.Role == bus.Admin
}

// loadHeader returns the header data from cached state, without any request.
func (s *server) top(context.Context) (any, error) {
	h := head{NKey: s.API.Key().NKey(), Keys: s.places.keys(), Rooms: []heardRoom{}, Invited: []bus.RoomInvitation{}, Dots: []string{}, Names: []string{}}
	p := s.watch.picture()
	h.Short, h.Off = p.Short, p.Off
	for _, n := range p.Stations {
		h.Dots, h.Names = append(h.Dots, n.Is), append(h.Names, n.Name)
	}
	t := s.talk
	t.mu.Lock()
	defer t.mu.Unlock()
	h.Link = string(t.status)
	if t.failed != nil {
		h.Why = term.Printable(t.failed.Error())
	}
	if t.me == nil {
		return h, nil
	}
	h.Me, h.Admin, h.Invited = string(t.me.Handle), t.me.Role == bus.Admin, append(h.Invited, t.me.Invitations...)
	for _, g := range t.me.Rooms {
		r := heardRoom{RoomGrant: g, Calls: s.places.calls(g.Room)}
		if heard := t.rooms[g.Room]; heard != nil {
			r.Unread, r.Called = heard.unread(), heard.called
		}
		h.Rooms = append(h.Rooms, r)
	}
	slices.SortFunc(h.Rooms, func(a, b heardRoom) int { return cmp.Compare(a.Room, b.Room) })
	return h, nil
}

// roomPage is what the page of a room shows beside the messages.
type roomPage struct {
	bus.RoomDetail
	Files  []bus.BlobInfo `json:"files"`
	Hooks  []bus.HookInfo `json:"hooks"`
	Number string         `json:"number"` // fingerprint of an encrypted room, to compare with other members
	Keyed  bool           `json:"keyed"`  // the user has the key of the room, if it needs one
	Say    string         `json:"say"`    // why its key is not available

	Appointed []appointed `json:"appointed"` // owners whom admins have appointed since the fingerprint was verified
	Verify    string      `json:"verify"`    // the command that accepts them
}

// appointed is an owner whom an admin has appointed, with both names.
type appointed struct {
	At    time.Time `json:"at"`
	Owner string    `json:"owner"`
	Admin string    `json:"admin"`
}

// about returns the members, files and hooks of a room.
func (s *server) about(ctx context.Context, id bus.RoomID) (any, error) {
	detail, err := s.API.Room(ctx, id)
	if err != nil {
		return nil, err
	}
	if r, err := s.talk.find(id); err == nil {
		s.talk.call(r, detail.Members)
	}
	detail.Members = slices.DeleteFunc(detail.Members, func(m bus.MemberInfo) bool {
		return m.UserStatus == bus.Revoked || m.Hook != "" // revoked users are still in the list; hooks are shown separately
	})
	slices.SortFunc(detail.Members, func(a, b bus.MemberInfo) int { return cmp.Compare(a.Handle, b.Handle) })
	out := roomPage{RoomDetail: detail, Files: []bus.BlobInfo{}, Keyed: true}
	files, err := s.API.Blobs(ctx, id)
	if err != nil {
		return nil, err
	}
	out.Files = append(out.Files, files.Blobs...)
	if out.Hooks, err = s.API.Hooks(ctx, bus.HookQuery{Room: id}); err != nil {
		return nil, err
	}
	if detail.Encrypted && s.Bus.Keys != nil {
		standing, err := s.Bus.Keys.Room(ctx, id)
		out.Number, out.Keyed = standing.Number, standing.HasKey
		called := func(k bus.UserKey) string {
			i := slices.IndexFunc(detail.Members, func(m bus.MemberInfo) bool { return m.SignPub == k })
			if i < 0 { // an admin need not be a member
				return k.NKey()
			}
			return detail.Members[i].Called()
		}
		for _, a := range standing.Appointed {
			out.Appointed = append(out.Appointed, appointed{a.At, called(a.Owner), called(a.Admin)})
		}
		out.Verify = bus.Command("unibusctl room verify %s --yes", string(id))
		if err != nil {
			out.Say = term.Printable(err.Error())
		}
	}
	return out, nil
}
