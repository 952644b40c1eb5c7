package ui

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
)

// roomTextRequest is the draft of a chat message.
type roomTextRequest struct {
	Room bus.RoomID `json:"room"`
	Text string     `json:"text"`
}

// chatRequest is a chat message.
type chatRequest struct {
	roomTextRequest
	ID string `json:"id"` // the same in each attempt to send the message
}

func sendMessage(ctx context.Context, s *server, in chatRequest) (sentMessage, error) {
	return s.publish(ctx, in.Room, client.OutgoingMessage{Topic: topicText, Data: []byte(in.Text), ID: in.ID})
}

// olderMessagesRequest selects the page of messages that precedes a position.
type olderMessagesRequest struct {
	Room   bus.RoomID `json:"room"`
	Before uint64     `json:"before"`
}

func loadOlderMessages(ctx context.Context, s *server, in olderMessagesRequest) (any, error) {
	r, err := s.manager.findRoom(in.Room)
	if err != nil {
		return nil, err
	}
	return s.manager.loadHistory(ctx, r, in.Before)
}

// positionRequest names a position in a room's messages.
type positionRequest struct {
	Room     bus.RoomID `json:"room"`
	Position uint64     `json:"place"`
}

func loadNewerMessages(ctx context.Context, s *server, in positionRequest) (any, error) {
	r, err := s.manager.findRoom(in.Room)
	if err != nil {
		return nil, err
	}
	return s.manager.loadAround(ctx, r, in.Position, 0 /* before */)
}

// alertRequest responds to alerts in a room.
type alertRequest struct {
	Room      bus.RoomID  `json:"room"`
	Verb      alerts.Verb `json:"verb"`
	Selection string      `json:"which"` // see alerts.Selection
}

func answerAlerts(ctx context.Context, s *server, in alertRequest) (any, error) {
	return nil, s.respondToAlerts(ctx, in.Room, in.Verb, in.Selection)
}

func saveDraft(_ context.Context, s *server, in roomTextRequest) (any, error) {
	s.prefs.setDraft(in.Room, in.Text, s.isUnencrypted(in.Room))
	return nil, nil
}

// notificationsRequest turns a room's notifications on or off.
type notificationsRequest struct {
	Room    bus.RoomID `json:"room"`
	Enabled bool       `json:"on"`
}

func setNotifications(_ context.Context, s *server, in notificationsRequest) (any, error) {
	s.prefs.setNotify(in.Room, in.Enabled)
	s.dataChanged.notify()
	return nil, nil
}

func searchMessages(ctx context.Context, s *server, in searchRequest) (any, error) {
	return s.search(ctx, in)
}

func markMessagesRead(_ context.Context, s *server, in positionRequest) (any, error) {
	r, err := s.manager.findRoom(in.Room)
	if err != nil {
		return nil, err
	}
	s.manager.markRead(r, in.Position)
	return nil, nil
}

// shortcutsRequest turns the keyboard shortcuts on or off.
type shortcutsRequest struct {
	Shortcuts string `json:"keys"`
}

func setShortcuts(_ context.Context, s *server, in shortcutsRequest) (any, error) {
	s.prefs.setShortcuts(in.Shortcuts)
	s.dataChanged.notify()
	return nil, nil
}

// messageRequest names a stored message.
type messageRequest struct {
	Room bus.RoomID `json:"room"`
	Seq  uint64     `json:"seq"`
}

func deleteMessage(ctx context.Context, s *server, in messageRequest) (bus.Change, error) {
	return s.API.DeleteMessage(ctx, in.Room, in.Seq)
}
