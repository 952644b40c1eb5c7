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

// changeTimeout is enough for one node that times out and a second one that answers.
const changeWithin = 40 * time.Second

// actionRequest is the body of a POST to /do/. Each action uses some of its fields.
type request struct {
	Room      bus.RoomID        `json:"room"`
	User      string            `json:"user"`
	Role      string            `json:"role"` // a room role, or a user role
	Name      bus.HookName      `json:"name"`
	Text      string            `json:"text"`
	Before    uint64            `json:"before"`
	Place     uint64            `json:"place"`
	Seq       uint64            `json:"seq"`
	Keys      string            `json:"keys"`
	Durable   bool              `json:"durable"`
	Encrypted bool              `json:"encrypted"`
	For       int               `json:"for"`   // length of a temporary membership in hours; 0: it expires at Until
	Until     *time.Time        `json:"until"` // nil: no expiry
	Since     *time.Time        `json:"since"`
	Which     []string          `json:"which"`
	On        bool              `json:"on"`
	Node      string            `json:"node"`
	Handle    bus.Handle        `json:"handle"`
	Rooms     []bus.InvitedRoom `json:"rooms"`
	ID        string            `json:"id"`
}

// actionFunc handles one kind of request from the browser. Unless it changes access, it is cancelled when the
// browser closes the request.
type act func(ctx context.Context, s *server, in request) (any, error)

// actionHandlers maps each path below /do/ to its handler. The API does the authorization, as it does for the
// command line.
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
	"ask": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) { // requests temporary access to a room
		return client.AccessRequests{API: s.API}.Ask(ctx, bus.AccessRequest{Room: in.Room, Role: bus.RoomRole(in.Role), Seconds: int64(in.For) * 3600, Why: in.Text})
	}),
	"requests": func(ctx context.Context, s *server, in request) (any, error) { // lists access requests for one room, or for all
		all, err := client.AccessRequests{API: s.API}.List(ctx, in.Room)
		return map[string]any{"requests": all}, err
	},
	"admit": changes(func(ctx context.Context, s *server, in request) (bus.Change, error) { // approves an access request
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
	"left": func(ctx context.Context, s *server, in request) (any, error) { // progress of a pending revocation on one node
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

// accessChange wraps an action that changes access. The action runs until the change is confirmed, even if the
// browser closes the request.
func changes[T any](do func(context.Context, *server, request) (T, error)) act {
	return func(ctx context.Context, s *server, in request) (any, error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), changeWithin)
		defer cancel()
		defer s.accessChanged.ring()
		defer s.talk.again.ring()
		return do(ctx, s, in)
	}
}

// withHookSecret wraps an action that creates a hook's secret. The browser receives the secret only in this
// response.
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

// addMember adds a user to a room, and shares the room key if the room is encrypted.
func (s *server) admit(ctx context.Context, in request, grant bus.MemberGrant) (bus.Change, error) {
	if s.encrypted(in.Room) {
		change, _, err := s.Bus.Keys.AdmitMember(ctx, in.Room, in.User, grant)
		return change, err
	}
	return s.API.AdmitMember(ctx, in.Room, in.User, grant)
}

// encrypted reports whether the room is encrypted and the user is a member.
func (s *server) encrypted(id bus.RoomID) bool {
	s.talk.mu.Lock()
	defer s.talk.mu.Unlock()
	return s.talk.me != nil && slices.ContainsFunc(s.talk.me.Rooms, func(g bus.RoomGrant) bool { return g.Room == id && g.Encrypted })
}

// isUnencrypted reports whether the user is a member of the room, and the room is not encrypted. Only then may
// drafts be written to disk.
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

// fileHandler parses the room and file name in the path, calls do, and writes an error response if either fails.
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

// handleDownload streams a file of a room. If the transfer fails midway, it aborts the connection, so that the
// browser reports an error and discards the partial file.
func (s *server) download(w http.ResponseWriter, r *http.Request, id bus.RoomID, name bus.BlobName) error {
	out := &started{ResponseWriter: w}
	_, err := s.API.GetBlob(r.Context(), id, name, out, client.BlobOptions{Keys: s.keysOf(id)})
	if err != nil && out.yes {
		panic(http.ErrAbortHandler)
	}
	return err
}

// downloadWriter sets the download headers on the first write, and records that the body has begun.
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
