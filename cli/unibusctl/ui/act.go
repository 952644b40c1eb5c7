package ui

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// changeWithin is enough for one node that times out and a second one that answers.
const changeWithin = 40 * time.Second

// request is the body of a request from the page. Each act uses some of its fields.
type request struct {
	Room      bus.RoomID        `json:"room"`
	User      string            `json:"user"`
	Role      string            `json:"role"` // in the room, or on the bus
	Name      bus.HookName      `json:"name"`
	Text      string            `json:"text"`
	Before    uint64            `json:"before"`
	Place     uint64            `json:"place"`
	Seq       uint64            `json:"seq"`
	Keys      string            `json:"keys"`
	Durable   bool              `json:"durable"`
	Encrypted bool              `json:"encrypted"`
	For       int               `json:"for"`   // length of a shift in hours; 0: it ends at Until
	Until     *time.Time        `json:"until"` // nil: no end
	Since     *time.Time        `json:"since"`
	Which     []string          `json:"which"`
	On        bool              `json:"on"`
	Node      string            `json:"node"`
	Handle    bus.Handle        `json:"handle"`
	Rooms     []bus.InvitedRoom `json:"rooms"`
	ID        string            `json:"id"`
}

// act handles one kind of request from the page. An act that changes nobody's access is
// cancelled when the page closes the request.
type act func(ctx context.Context, s *server, in request) (any, error)

// acts has the handler for each path below /do/. The API decides what the person may
// do, as it does for the command line.
var acts = map[string]act{
	"say": func(ctx context.Context, s *server, in request) (any, error) {
		return s.say(ctx, in.Room, topicText, in.Text)
	},
	"older": func(ctx context.Context, s *server, in request) (any, error) {
		r, err := s.talk.find(in.Room)
		if err != nil {
			return nil, err
		}
		page, more, err := s.talk.history(ctx, r, in.Before)
		return said{Messages: page, More: more}, err
	},
	"newer": func(ctx context.Context, s *server, in request) (any, error) {
		r, err := s.talk.find(in.Room)
		if err != nil {
			return nil, err
		}
		page, later, err := s.talk.around(ctx, r, in.Place, 0)
		return said{Messages: page, Later: later}, err
	},
	"take": func(ctx context.Context, s *server, in request) (any, error) {
		return nil, s.take(ctx, in.Room, in.Which)
	},
	"draft": func(_ context.Context, s *server, in request) (any, error) {
		s.places.setDraft(in.Room, in.Text, s.open(in.Room))
		return nil, nil
	},
	"calls": func(_ context.Context, s *server, in request) (any, error) {
		s.places.setCalls(in.Room, in.On)
		s.dataChanged.ring()
		return nil, nil
	},
	"people": func(ctx context.Context, s *server, _ request) (any, error) {
		return s.handles(ctx), nil
	},
	"search": func(ctx context.Context, s *server, in request) (any, error) {
		return s.search(ctx, in)
	},
	"read": func(_ context.Context, s *server, in request) (any, error) {
		r, err := s.talk.find(in.Room)
		if err == nil {
			s.talk.readUpTo(r, in.Place)
		}
		return nil, err
	},
	"keys": func(_ context.Context, s *server, in request) (any, error) {
		s.places.setKeys(in.Keys)
		s.dataChanged.ring()
		return nil, nil
	},
	"hide": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) {
		return s.API.HideMessage(ctx, in.Room, in.Seq)
	}),
	"accept": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) {
		accept := s.API.AcceptRoom
		if in.Encrypted {
			accept = s.Bus.Keys.Accept
		}
		change, err := accept(ctx, in.Room)
		if err == nil {
			s.talk.settle(ctx, in.Room)
		}
		return change, err
	}),
	"make": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) {
		if _, err := bus.ParseRoomID(string(in.Room)); err != nil {
			return bus.Change{}, err
		}
		change, err := s.API.CreateRoom(ctx, bus.NewRoom{Room: in.Room, RoomOptions: bus.RoomOptions{Durable: in.Durable, Encrypted: in.Encrypted}})
		if err == nil && in.Encrypted {
			if _, err = s.Bus.Keys.Announce(ctx); err == nil {
				_, err = s.Bus.Keys.Rekey(ctx, in.Room, client.RekeyOptions{})
			}
		}
		if err == nil {
			s.talk.settle(ctx, in.Room)
		}
		return change, err
	}),
	"add": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) {
		grant := bus.MemberGrant{Role: bus.RoomRole(in.Role), ExpiresAt: in.Until}
		if in.For != 0 {
			end := s.now().Add(time.Duration(in.For) * time.Hour)
			grant.ExpiresAt = &end
		}
		return s.admit(ctx, in, grant)
	}),
	"ask": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) { // for access to a room, for some hours
		return client.AccessRequests{API: s.API}.Ask(ctx, bus.AccessRequest{Room: in.Room, Role: bus.RoomRole(in.Role), Seconds: int64(in.For) * 3600, Why: in.Text})
	}),
	"requests": func(ctx context.Context, s *server, in request) (any, error) { // for access to a room, or to all rooms of the person
		all, err := client.AccessRequests{API: s.API}.List(ctx, in.Room)
		return map[string]any{"requests": all}, err
	},
	"admit": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) { // answers such a request
		grant, err := client.AccessRequests{API: s.API}.Grant(ctx, in.Room, in.User)
		if err != nil {
			return bus.Change{}, err
		}
		return s.admit(ctx, in, grant)
	}),
	"refuse": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) {
		return client.AccessRequests{API: s.API}.Refuse(ctx, in.Room, in.User)
	}),
	"remove": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) { // also to leave a room, or to decline an invitation
		sealed := s.encrypted(in.Room)
		change, err := s.API.RemoveMember(ctx, in.Room, in.User)
		if err == nil && sealed && in.User != s.API.Key().NKey() {
			err = s.Bus.Keys.Duty(ctx, in.Room)
		}
		return change, err
	}),
	"hook": shows(func(ctx context.Context, s *server, in request) (bus.HookCreated, error) {
		return s.API.CreateHook(ctx, in.Room, bus.NewHook{Name: in.Name})
	}),
	"renew": shows(func(ctx context.Context, s *server, in request) (bus.HookCreated, error) {
		return s.API.RenewHook(ctx, in.Room, in.Name, nil)
	}),
	"unhook": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) {
		return s.API.RevokeHook(ctx, in.Room, in.Name)
	}),
	"suspend": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) {
		return s.API.SuspendUser(ctx, in.User)
	}),
	"resume": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) {
		return s.API.ResumeUser(ctx, in.User)
	}),
	"revoke": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) {
		return s.API.RevokeUser(ctx, in.User, false)
	}),
	"left": func(ctx context.Context, s *server, in request) (any, error) { // progress of a revoke on one node, while its proof is not complete
		user, err := s.API.User(ctx, in.User)
		if err != nil {
			return nil, err
		}
		open, err := s.API.Connections(ctx, bus.ConnectionQuery{User: in.User, Server: in.Node})
		is := "done" // the user has no open connection there
		switch {
		case len(open.Missing) > 0:
			is = "down"
		case user.Status != bus.Revoked || len(open.Connections) > 0:
			is = "wait"
		}
		return map[string]string{"is": is}, err
	},
	"invite": func(ctx context.Context, s *server, in request) (any, error) {
		defer s.accessChanged.ring()
		made, err := s.API.CreateInvite(ctx, bus.NewInvite{Role: bus.Role(in.Role), Handle: in.Handle, Rooms: in.Rooms})
		if err != nil {
			return nil, err
		}
		line, err := s.Join(ctx, made.Token)
		return map[string]any{"line": line, "until": made.ExpiresAt}, err
	},
	"withdraw": func(ctx context.Context, s *server, in request) (any, error) {
		defer s.accessChanged.ring()
		_, _, err := s.API.WithdrawInvite(ctx, in.ID)
		return nil, err
	},
	"verify": func(ctx context.Context, s *server, _ request) (any, error) {
		return s.API.VerifyAudit(ctx)
	},
}

// changes wraps a change of access. It continues until the change is proven, even if
// the page closes the request.
func changes[T any](do func(context.Context, *server, request) (T, error)) act {
	return func(ctx context.Context, s *server, in request) (any, error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), changeWithin)
		defer cancel()
		defer s.accessChanged.ring()
		defer s.talk.again.ring()
		return do(ctx, s, in)
	}
}

// shows wraps a change that creates the secret of a hook. The page receives the secret
// only in this response.
func shows(do func(context.Context, *server, request) (bus.HookCreated, error)) act {
	return changes(func(ctx context.Context, s *server, in request) (map[string]string, error) {
		made, err := do(ctx, s, in)
		if err != nil {
			return nil, err
		}
		url, curl := s.Hook(made)
		return map[string]string{"url": url, "curl": curl}, nil
	})
}

func (s *server) do(w http.ResponseWriter, r *http.Request) {
	do, known := acts[r.PathValue("what")]
	if !known {
		answer(w, nil, bus.E(bus.NotFound, "this page cannot do that"))
		return
	}
	var in request
	if err := read(r, mostBody, &in); err != nil {
		answer(w, nil, err)
		return
	}
	out, err := do(r.Context(), s, in)
	answer(w, out, err)
}

// admit adds a user to a room. In an encrypted one it gives them the key.
func (s *server) admit(ctx context.Context, in request, grant bus.MemberGrant) (bus.Change, error) {
	if s.encrypted(in.Room) {
		change, _, err := s.Bus.Keys.AdmitMember(ctx, in.Room, in.User, grant)
		return change, err
	}
	return s.API.AdmitMember(ctx, in.Room, in.User, grant)
}

// encrypted reports whether the room is encrypted and the person is a member.
func (s *server) encrypted(id bus.RoomID) bool {
	s.talk.mu.Lock()
	defer s.talk.mu.Unlock()
	return s.talk.me != nil && slices.ContainsFunc(s.talk.me.Rooms, func(g bus.RoomGrant) bool { return g.Room == id && g.Encrypted })
}

// open reports whether the person is a member of the room, and the servers can read it. Only
// then may this machine keep on disk what is written there.
func (s *server) open(id bus.RoomID) bool {
	s.talk.mu.Lock()
	defer s.talk.mu.Unlock()
	return s.talk.me != nil && slices.ContainsFunc(s.talk.me.Rooms, func(g bus.RoomGrant) bool { return g.Room == id && !g.Encrypted })
}

// say publishes a message. It returns once the message is stored, or, in a room that
// is not durable, once a server has received it. It tries again until ctx ends.
func (s *server) say(ctx context.Context, id bus.RoomID, topic, text string) (any, error) {
	r, err := s.talk.await(ctx, id)
	if err != nil {
		return nil, err
	}
	seq, err := r.Publish(ctx, topic, []byte(text))
	return map[string]uint64{"seq": seq}, err
}

// ofFile parses the room and the file that a path names, and answers if do returns an
// error.
func ofFile(do func(http.ResponseWriter, *http.Request, bus.RoomID, bus.BlobName) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		id, err := bus.ParseRoomID(r.PathValue("room"))
		name, wrong := bus.ParseBlobName(r.PathValue("name"))
		if err = cmp.Or(err, wrong); err == nil {
			err = do(w, r, id, name)
		}
		if err != nil {
			answer(w, nil, err)
		}
	}
}

// upload stores a file in a room, and publishes a message about it.
func (s *server) upload(w http.ResponseWriter, r *http.Request, id bus.RoomID, name bus.BlobName) error {
	f, err := spool(r.Body, s.random(secretSize))
	if err != nil {
		return err
	}
	defer f.close()
	done, err := s.API.PutBlob(r.Context(), id, name, f, client.BlobOptions{Keys: s.keysOf(id), Replace: r.URL.Query().Has("replace")})
	if err != nil {
		return err
	}
	s.accessChanged.ring()
	if !done.Already {
		if _, err = s.say(r.Context(), id, topicFile, string(name)); err != nil {
			return err
		}
	}
	answer(w, nil, nil)
	return nil
}

// keysOf returns the keys that encrypt the files of a room, or nil if the room is not
// encrypted.
func (s *server) keysOf(id bus.RoomID) *client.Keys {
	if s.encrypted(id) {
		return s.Bus.Keys
	}
	return nil
}

// download sends a file of a room. If the file breaks off, it aborts the connection,
// so that the browser reports an error and keeps nothing.
func (s *server) download(w http.ResponseWriter, r *http.Request, id bus.RoomID, name bus.BlobName) error {
	out := &started{ResponseWriter: w}
	_, err := s.API.GetBlob(r.Context(), id, name, out, client.BlobOptions{Keys: s.keysOf(id)})
	if err != nil && out.yes {
		panic(http.ErrAbortHandler)
	}
	return err
}

// started is a response that records whether its body has begun.
type started struct {
	http.ResponseWriter
	yes bool
}

func (s *started) Write(p []byte) (int, error) {
	if !s.yes {
		s.yes = true
		s.Header().Set("Content-Type", "application/octet-stream")
		s.Header().Set("Content-Disposition", "attachment")
	}
	return s.ResponseWriter.Write(p)
}
