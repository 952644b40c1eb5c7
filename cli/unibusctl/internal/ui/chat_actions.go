package ui

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
)

// roomTextRequest is a chat message or its draft.
type roomTextRequest struct {
	Room bus.RoomID `json:"room"`
	Text string     `json:"text"`
}

func sendMessage(ctx context.Context, s *server, in roomTextRequest) (any, error) {
	return s.publish(ctx, in.Room, topicText, in.Text)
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
	page, more, err := s.manager.loadHistory(ctx, r, in.Before)
	return messageBatch{Messages: page, HasOlder: more}, err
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
	page, later, err := s.manager.loadAround(ctx, r, in.Position, 0 /* before */)
	return messageBatch{Messages: page, HasNewer: later}, err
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
