package ui

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/grantcheck"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
)

// changeTimeout limits a request that changes access. It allows for one node to time out and a second one to respond.
const changeTimeout = 40 * time.Second

// actionRequest is the body of a POST to /do/. Each action uses some of its fields.
type actionRequest struct {
	Revision string `json:"revision"` // of the account statistics that the page shows

	Room      bus.RoomID        `json:"room"`
	User      string            `json:"user"`
	Role      string            `json:"role"` // a room role, or a user role
	Name      bus.HookName      `json:"name"`
	Text      string            `json:"text"`
	Before    uint64            `json:"before"`
	Position  uint64            `json:"place"`
	Seq       uint64            `json:"seq"`
	Shortcuts string            `json:"keys"`
	Durable   bool              `json:"durable"`
	Encrypted bool              `json:"encrypted"`
	Hours     int               `json:"for"`   // length of temporary access in hours; 0: it expires at Until
	Until     *time.Time        `json:"until"` // nil: no expiry
	Since     *time.Time        `json:"since"`
	Selection string            `json:"which"` // see alerts.Selection
	Verb      alerts.Verb       `json:"verb"`
	Enabled   bool              `json:"on"`
	Node      string            `json:"node"`
	Handle    bus.Handle        `json:"handle"`
	Rooms     []bus.InvitedRoom `json:"rooms"`
	ID        string            `json:"id"`

	Topics    *bus.TopicPermissions `json:"topics"` // nil: unchanged, unless AllTopics is set
	AllTopics bool                  `json:"all_topics"`

	Queue    string          `json:"queue"`
	Change   string          `json:"change"` // see repairQueue
	Jobs     []uint64        `json:"jobs"`
	All      bool            `json:"all"`
	Confirm  bool            `json:"confirm"`
	Topic    string          `json:"topic"`
	CID      uint64          `json:"cid"`
	Reusable bus.InviteReuse `json:"reusable"`

	Account     bus.AppAccount   `json:"account"`
	Permissions *permissionsForm `json:"permissions"` // nil: unchanged
	Shown       string           `json:"shown"`       // summary of the permissions that the form started from
	Permanent   bool             `json:"permanent"`

	Consumer  string    `json:"consumer"`
	CreatedAt time.Time `json:"created_at"` // of the consumer that the page shows

	Stream string `json:"stream"`
	Filter string `json:"filter"` // a subject, which may have wildcards
	Offset int    `json:"offset"`

	Order *sortOrder `json:"order"` // nil: the worst first

	Accounts       []bus.AppAccount `json:"accounts"` // that an invite grants
	DefaultAccount bus.AppAccount   `json:"default_account"`
	ValidHours     int              `json:"valid_for"` // how long an invite can be used

	UserRevision uint64              `json:"user_revision"` // of the user that the form showed
	Question     grantcheck.Question `json:"question"`
}

// expiry returns when the access in the request expires, or nil for never. isSet is false if the request doesn't say.
func (r actionRequest) expiry(now time.Time) (at *time.Time, isSet bool) {
	if r.Hours != 0 {
		return new(now.Add(time.Duration(r.Hours) * time.Hour)), true
	}
	return r.Until, r.Until != nil || r.Permanent
}

// memberGrant returns the membership of a room that the request asks for.
func (r actionRequest) memberGrant(now time.Time) bus.MemberGrant {
	expiresAt, _ := r.expiry(now)
	return bus.MemberGrant{Role: bus.RoomRole(r.Role), ExpiresAt: expiresAt, Topics: r.Topics, AllTopics: r.AllTopics, Replace: r.Permanent}
}

// actionFunc handles one kind of POST request from the browser. ctx is canceled when the browser closes the request, unless
// the action changes access.
type actionFunc func(ctx context.Context, s *server, in actionRequest) (any, error)

// actionHandlers maps each path below /do/ to its handler. The API does the authorization, as it does for the
// command line.
var actionHandlers = map[string]actionFunc{
	"say": func(ctx context.Context, s *server, in actionRequest) (any, error) {
		return s.publish(ctx, in.Room, topicText, in.Text)
	},
	"older": func(ctx context.Context, s *server, in actionRequest) (any, error) {
		r, err := s.manager.findRoom(in.Room)
		if err != nil {
			return nil, err
		}
		page, more, err := s.manager.loadHistory(ctx, r, in.Before)
		return messageBatch{Messages: page, HasOlder: more}, err
	},
	"newer": func(ctx context.Context, s *server, in actionRequest) (any, error) {
		r, err := s.manager.findRoom(in.Room)
		if err != nil {
			return nil, err
		}
		page, later, err := s.manager.loadAround(ctx, r, in.Position, 0 /* before */)
		return messageBatch{Messages: page, HasNewer: later}, err
	},
	"alert": func(ctx context.Context, s *server, in actionRequest) (any, error) {
		return nil, s.respondToAlerts(ctx, in.Room, in.Verb, in.Selection)
	},
	"draft": func(_ context.Context, s *server, in actionRequest) (any, error) {
		s.prefs.setDraft(in.Room, in.Text, s.isUnencrypted(in.Room))
		return nil, nil
	},
	"calls": func(_ context.Context, s *server, in actionRequest) (any, error) {
		s.prefs.setNotify(in.Room, in.Enabled)
		s.dataChanged.notify()
		return nil, nil
	},
	"people": func(ctx context.Context, s *server, _ actionRequest) (any, error) {
		return s.suggestUsernames(ctx), nil
	},
	"search": func(ctx context.Context, s *server, in actionRequest) (any, error) {
		return s.search(ctx, in)
	},
	"read": func(_ context.Context, s *server, in actionRequest) (any, error) {
		r, err := s.manager.findRoom(in.Room)
		if err == nil {
			s.manager.markRead(r, in.Position)
		}
		return nil, err
	},
	"keys": func(_ context.Context, s *server, in actionRequest) (any, error) {
		s.prefs.setShortcuts(in.Shortcuts)
		s.dataChanged.notify()
		return nil, nil
	},
	"hide": accessChange(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
		return s.API.DeleteMessage(ctx, in.Room, in.Seq)
	}),
	"accept": accessChange(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
		accept := s.API.AcceptRoom
		if in.Encrypted {
			accept = s.Bus.Keys.Accept
		}
		change, err := accept(ctx, in.Room)
		if err == nil {
			s.manager.awaitJoinedRoom(ctx, in.Room)
		}
		return change, err
	}),
	"make": accessChange(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
		if _, err := bus.ParseRoomID(string(in.Room)); err != nil {
			return bus.Change{}, err
		}
		change, err := s.API.CreateRoom(ctx, bus.NewRoom{
			Room:    in.Room,
			Durable: in.Durable, Encrypted: in.Encrypted,
		})
		if err == nil && in.Encrypted {
			if _, err = s.Bus.Keys.PublishEncryptionKey(ctx); err == nil {
				_, err = s.Bus.Keys.Rekey(ctx, in.Room, client.RekeyOptions{})
			}
		}
		if err == nil {
			s.manager.awaitJoinedRoom(ctx, in.Room)
		}
		return change, err
	}),
	"add": accessChange(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
		return s.addMember(ctx, in, in.memberGrant(s.now()))
	}),
	// "ask" requests temporary access to a room.
	"ask": accessChange(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
		return s.API.RequestAccess(ctx,
			bus.AccessRequest{Room: in.Room, Role: bus.RoomRole(in.Role), Seconds: int64(in.Hours) * 3600, Why: in.Text})
	}),
	// "requests" lists the access requests for one room, or for all rooms.
	"requests": func(ctx context.Context, s *server, in actionRequest) (any, error) {
		all, err := s.API.AccessRequests(ctx, in.Room)
		return map[string]any{"requests": all}, err
	},
	"admit": accessChange(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) { // approves an access request
		grant, err := s.API.RequestedGrant(ctx, in.Room, in.User)
		if err != nil {
			return bus.Change{}, err
		}
		return s.addMember(ctx, in, grant)
	}),
	"refuse": accessChange(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
		return s.API.DenyAccessRequest(ctx, in.Room, in.User)
	}),
	// "remove" removes a member. It is also used to leave a room or to decline an invitation.
	"remove": accessChange(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
		isEncrypted := s.isEncrypted(in.Room)
		change, err := s.API.RemoveMember(ctx, in.Room, in.User)
		if err == nil && isEncrypted && in.User != s.API.Key().NKey() {
			err = s.Bus.Keys.RekeyIfNeeded(ctx, in.Room)
		}
		return change, err
	}),
	"hook": withHookSecret(func(ctx context.Context, s *server, in actionRequest) (bus.HookCreated, error) {
		return s.API.CreateHook(ctx, in.Room, bus.NewHook{Name: in.Name})
	}),
	"renew": withHookSecret(func(ctx context.Context, s *server, in actionRequest) (bus.HookCreated, error) {
		return s.API.RenewHook(ctx, in.Room, in.Name, nil)
	}),
	"unhook": accessChange(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
		return s.API.RevokeHook(ctx, in.Room, in.Name)
	}),
	"suspend": accessChangeWithNotes(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
		return s.API.SuspendUser(ctx, in.User)
	}),
	"resume": accessChange(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
		return s.API.ResumeUser(ctx, in.User)
	}),
	"revoke": accessChangeWithNotes(func(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
		return s.API.RevokeUser(ctx, in.User, false /* onlyThisKey */)
	}),
	"left": func(ctx context.Context, s *server, in actionRequest) (any, error) { // progress of a pending revocation on one node
		user, err := s.API.User(ctx, in.User)
		if err != nil {
			return nil, err
		}
		open, err := s.API.Connections(ctx, bus.ConnectionQuery{User: in.User, Server: in.Node})
		state := "done" // the user has no open connection there
		switch {
		case len(open.Missing) > 0:
			state = "down"
		case user.Status != bus.Revoked || len(open.Connections) > 0:
			state = "wait"
		}
		return map[string]string{"is": state}, err
	},
	"withdraw": func(ctx context.Context, s *server, in actionRequest) (any, error) {
		defer s.accessChanged.notify()
		_, _, err := s.API.WithdrawInvite(ctx, in.ID)
		return nil, err
	},
	"verify": func(ctx context.Context, s *server, _ actionRequest) (any, error) {
		return s.API.VerifyAudit(ctx)
	},
	"publish":    publishOnTopic,
	"payloads":   readPayloads,
	"repair":     repairQueue,
	"fleet":      createFleetInvite,
	"close":      accessChange(closeConnection),
	"grant":      accessChangeWithNotes(grantAccount),
	"ungrant":    accessChangeWithNotes(revokeAccount),
	"preview":    previewRevoke,
	"token":      accessChange(createToken),
	"untoken":    accessChange(revokeToken),
	"unworkload": accessChange(revokeWorkload),
	"consumers":  listConsumers,
	"messages":   readStream(readStreamMessages),
	"subjects":   readStream(readStreamSubjects),
	"unacked":    readStream(readUnackedMessage),
	"skip":       readStream(skipMessage),

	"rotate-token":        accessChange(rotateToken),
	"preview-end-secrets": previewEndSecrets,
	"end-secrets":         accessChange(endSecrets),
	"keep-secrets":        accessChange(keepSecrets),

	"names":            listNames,
	"onboard":          accessChange(onboardService),
	"permissions":      previewPermissions,
	"edit-permissions": accessChange(editPermissions),
	"preview-grant":    previewGrant,
	"preview-member":   previewMember,
	"preview-user":     previewUserEdit,
	"edit-user":        accessChangeWithNotes(editUser),
	"invite":           createInvite,
	"who-can":          reviewAccess,
}

// accessChange wraps an action that changes access. The action runs until the change is confirmed, even if the
// browser closes the request.
func accessChange[T any](action func(context.Context, *server, actionRequest) (T, error)) actionFunc {
	return func(ctx context.Context, s *server, in actionRequest) (any, error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), changeTimeout)
		defer cancel()
		defer s.accessChanged.notify()
		defer s.manager.syncNeeded.notify()
		return action(ctx, s, in)
	}
}

// withHookSecret wraps an action that creates a hook's secret. The browser receives the secret only in this
// response.
func withHookSecret(action func(context.Context, *server, actionRequest) (bus.HookCreated, error)) actionFunc {
	return accessChange(func(ctx context.Context, s *server, in actionRequest) (map[string]string, error) {
		hook, err := action(ctx, s, in)
		if err != nil {
			return nil, err
		}
		url, curl := s.HookExample(hook)
		return map[string]string{"url": url, "curl": curl}, nil
	})
}

// handleAction serves POST /do/{what}. It decodes the request, runs the named action, and writes the result as JSON.
func (s *server) handleAction(w http.ResponseWriter, r *http.Request) {
	action, known := actionHandlers[r.PathValue("what")]
	if !known {
		writeJSON(w, nil, bus.E(bus.NotFound, "unknown action"))
		return
	}

	var in actionRequest
	if err := readJSON(r, maxBodyBytes, &in); err != nil {
		writeJSON(w, nil, err)
		return
	}

	out, err := action(r.Context(), s, in)
	writeJSON(w, out, err)
}

// addMember adds a user to a room, and shares the room key if the room is encrypted.
func (s *server) addMember(ctx context.Context, in actionRequest, grant bus.MemberGrant) (bus.Change, error) {
	if s.isEncrypted(in.Room) {
		change, _, err := s.Bus.Keys.AdmitMember(ctx, in.Room, in.User, grant)
		return change, err
	}
	return s.API.AdmitMember(ctx, in.Room, in.User, grant)
}

// isEncrypted reports whether the room is encrypted and the user is a member.
func (s *server) isEncrypted(id bus.RoomID) bool {
	s.manager.mu.Lock()
	defer s.manager.mu.Unlock()
	return s.manager.me != nil && slices.ContainsFunc(s.manager.me.Rooms,
		func(g bus.RoomGrant) bool { return g.Room == id && g.Encrypted })
}

// isUnencrypted reports whether the user is a member of the room, and the room is not encrypted. Only then may
// drafts be written to disk.
func (s *server) isUnencrypted(id bus.RoomID) bool {
	s.manager.mu.Lock()
	defer s.manager.mu.Unlock()
	return s.manager.me != nil && slices.ContainsFunc(s.manager.me.Rooms,
		func(g bus.RoomGrant) bool { return g.Room == id && !g.Encrypted })
}

// publish publishes a message in a room. It returns once the message is stored or, if the room isn't durable, once a
// server has received it. It retries until ctx is canceled.
func (s *server) publish(ctx context.Context, id bus.RoomID, topic, text string) (any, error) {
	r, err := s.manager.awaitRoom(ctx, id)
	if err != nil {
		return nil, err
	}
	seq, err := r.Publish(ctx, topic, []byte(text))
	return map[string]uint64{"seq": seq}, err
}

// fileHandler wraps a handler for a room's files. It parses the room and file name in the path, calls handle, and
// writes an error response if either step fails.
func fileHandler(handle func(http.ResponseWriter, *http.Request, bus.RoomID, bus.BlobName) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		id, err := bus.ParseRoomID(r.PathValue("room"))
		name, nameErr := bus.ParseBlobName(r.PathValue("name"))
		if nameErr != nil {
			err = cmp.Or[error](err, fileNameError{nameErr, r.PathValue("name")})
		}

		if err == nil {
			err = handle(w, r, id, name)
		}
		if err != nil {
			writeJSON(w, nil, err)
		}
	}
}

// handleUpload stores a file in a room, and publishes a message about it.
func (s *server) handleUpload(w http.ResponseWriter, r *http.Request, id bus.RoomID, name bus.BlobName) error {
	// Buffer the body in an encrypted temporary file, because its digest must be signed before the upload starts.
	spool, err := newSpoolFile(r.Body, s.randomBytes(secretSize))
	if err != nil {
		return err
	}
	defer spool.close()

	result, err := s.API.PutBlob(r.Context(), id, name, spool,
		client.BlobOptions{Keys: s.keysOf(id), Replace: r.URL.Query().Has("replace")})
	if err != nil {
		return err
	}

	s.accessChanged.notify()
	if !result.Already { // don't announce a file that the room already had
		if _, err = s.publish(r.Context(), id, topicFile, string(name)); err != nil {
			return err
		}
	}
	writeJSON(w, nil, nil)
	return nil
}

// keysOf returns the user's key store, for encrypting and decrypting a room's files. It returns nil if the room is not
// encrypted.
func (s *server) keysOf(id bus.RoomID) *client.Keys {
	if s.isEncrypted(id) {
		return s.Bus.Keys
	}
	return nil
}

// handleDownload streams a file of a room. If the transfer fails midway, it aborts the connection, so that the
// browser reports an error and discards the partial file.
func (s *server) handleDownload(w http.ResponseWriter, r *http.Request, id bus.RoomID, name bus.BlobName) error {
	out := &downloadWriter{ResponseWriter: w}
	_, err := s.API.GetBlob(r.Context(), id, name, out, client.BlobOptions{Keys: s.keysOf(id)})
	if err != nil && out.started {
		panic(http.ErrAbortHandler)
	}
	return err
}

// downloadWriter sets the download headers on the first write, and records that the body has begun.
type downloadWriter struct {
	http.ResponseWriter
	started bool
}

func (w *downloadWriter) Write(p []byte) (int, error) {
	if !w.started {
		w.started = true
		w.Header().Set("Content-Type", "application/octet-stream")
		w.Header().Set("Content-Disposition", "attachment")
	}
	return w.ResponseWriter.Write(p)
}
