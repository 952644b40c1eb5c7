package ui

import (
	"context"
	"net/http"
	"time"

	"unibus.internal/bus"
)

// changeTimeout limits a request that changes access. It allows for one node to time out and a second one to respond.
const changeTimeout = 40 * time.Second

// emptyRequest is the request of an action that takes no fields.
type emptyRequest struct{}

// userRequest names a user.
type userRequest struct {
	User string `json:"user"`
}

// idRequest names an invite or a login token.
type idRequest struct {
	ID string `json:"id"`
}

// expiryForm is the part of a request that says how long access lasts.
type expiryForm struct {
	Hours     int        `json:"for"` // 0: the access expires at Until
	Until     *time.Time `json:"until"`
	Permanent bool       `json:"permanent"`
}

// expiry returns when the access in the request expires, or nil for never. isSet is false if the request doesn't say.
func (f expiryForm) expiry(now time.Time) (at *time.Time, isSet bool) {
	if f.Hours != 0 {
		return new(now.Add(time.Duration(f.Hours) * time.Hour)), true
	}
	return f.Until, f.Until != nil || f.Permanent
}

// handler handles one kind of POST request from the browser. ctx is canceled when the browser closes the request, unless
// the action changes access.
type handler[In, Out any] = func(ctx context.Context, s *server, in In) (Out, error)

// action is a handler whose request type is hidden, so that all of them fit in one map. It calls decode to read its request.
type action func(ctx context.Context, s *server, decode func(into any) error) (any, error)

// newAction returns the action that decodes a request of the handler's type, and passes it to the handler.
func newAction[In, Out any](handle handler[In, Out]) action {
	return func(ctx context.Context, s *server, decode func(into any) error) (any, error) {
		var in In
		if err := decode(&in); err != nil {
			return nil, err
		}
		return handle(ctx, s, in)
	}
}

// actions maps each path below /do/ to its handler. The API does the authorization, as it does for the
// command line.
var actions = map[string]action{
	"say":        newAction(sendMessage),
	"older":      newAction(loadOlderMessages),
	"newer":      newAction(loadNewerMessages),
	"alert":      newAction(answerAlerts),
	"draft":      newAction(saveDraft),
	"calls":      newAction(setNotifications),
	"people":     newAction(listUsernames),
	"search":     newAction(searchMessages),
	"read":       newAction(markMessagesRead),
	"keys":       newAction(setShortcuts),
	"hide":       accessChange(deleteMessage),
	"accept":     accessChange(acceptInvitation),
	"make":       accessChange(createRoom),
	"add":        accessChange(setMembership),
	"ask":        accessChange(requestAccess),
	"admit":      accessChange(approveAccessRequest),
	"refuse":     accessChange(denyAccessRequest),
	"remove":     accessChange(removeMember),
	"hook":       withHookSecret(createHook),
	"renew":      withHookSecret(renewHook),
	"unhook":     accessChange(revokeHook),
	"suspend":    accessChangeWithNotes(suspendUser),
	"resume":     accessChange(resumeUser),
	"revoke":     accessChangeWithNotes(revokeUser),
	"left":       newAction(checkRevocation),
	"withdraw":   newAction(withdrawInvite),
	"verify":     newAction(verifyAudit),
	"publish":    newAction(publishOnTopic),
	"payloads":   newAction(readPayloads),
	"repair":     newAction(repairQueue),
	"close":      accessChange(closeConnection),
	"grant":      accessChangeWithNotes(grantAccount),
	"ungrant":    accessChangeWithNotes(revokeAccount),
	"preview":    newAction(previewRevoke),
	"token":      accessChange(createToken),
	"untoken":    accessChange(revokeToken),
	"unworkload": accessChange(revokeWorkload),
	"consumers":  newAction(listConsumers),
	"messages":   readStream(readStreamMessages),
	"subjects":   readStream(readStreamSubjects),
	"payload":    readStream(readWholePayload),
	"unacked":    readStream(readUnackedMessage),
	"skip":       readStream(skipMessage),

	"preview-removal": newAction(previewRemoval),
	"room-payload":    newAction(readRoomPayload),
	"delete-file":     accessChange(deleteFile),
	"dead-letters":    newAction(measureDeadLetters),

	"preview-suspend":     newAction(previewSuspend),
	"end-old-secret":      accessChange(endOldHookSecrets),
	"rotate-token":        accessChange(rotateToken),
	"preview-end-secrets": newAction(previewEndSecrets),
	"end-secrets":         accessChange(endSecrets),
	"keep-secrets":        accessChange(keepSecrets),

	"names":            newAction(listNames),
	"onboard":          accessChange(onboardService),
	"permissions":      newAction(previewPermissions),
	"edit-permissions": accessChange(editPermissions),
	"preview-grant":    newAction(previewGrant),
	"preview-member":   newAction(previewMember),
	"preview-user":     newAction(previewUserEdit),
	"edit-user":        accessChange(editUser),
	"invite":           newAction(createInvite),
	"open-connections": newAction(listOpenConnections),
	"account-names":    newAction(listAccountNames),
	"find-users":       newAction(findUsernames),
	"grant-me":         accessChange(grantOwnReadAccess),
	"who-can":          newAction(reviewAccess),
}

// accessChange is like newAction, for a handler that changes access. The handler runs until the change is confirmed, even
// if the browser closes the request.
func accessChange[In, Out any](handle handler[In, Out]) action {
	return newAction(func(ctx context.Context, s *server, in In) (Out, error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), changeTimeout)
		defer cancel()
		defer s.accessChanged.notify()
		defer s.manager.syncNeeded.notify()
		return handle(ctx, s, in)
	})
}

// handleAction serves POST /do/{what}. It runs the named action, and writes the result as JSON. A request with a field
// that the action doesn't have is rejected.
func (s *server) handleAction(w http.ResponseWriter, r *http.Request) {
	run, known := actions[r.PathValue("what")]
	if !known {
		writeJSON(w, nil, bus.E(bus.NotFound, "unknown action"))
		return
	}

	out, err := run(r.Context(), s, func(into any) error { return readJSON(r, maxBodyBytes, into) })
	writeJSON(w, out, err)
}
