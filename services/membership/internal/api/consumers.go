package api

import (
	"context"
	"net/http"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/services/membership/internal/api/route"
)

type consumersResponse struct {
	Room      bus.RoomID         `json:"room" doc:"The ID of the room whose consumers are listed."`
	Consumers []bus.ConsumerInfo `json:"consumers"`
}

func (a *api) listConsumers(ctx context.Context, _ *caller, in *roomPath) (consumersResponse, error) {
	all, err := a.queues.Consumers(ctx, in.Room)
	return consumersResponse{in.Room, all}, err
}

type deleteConsumerRequest struct {
	roomPath
	Consumer string           `path:"consumer" json:"-"`
	User     apibody.UserName `query:"user" json:"-" doc:"The user who owns the consumer. Omit it to delete a queue."`

	owner bus.UserKey
}

// check validates the consumer's name. A member's consumer must come with its user, and a shared queue must not.
func (r *deleteConsumerRequest) check(*caller) error {
	if _, err := bus.ParseConsumerName(r.Consumer); err != nil {
		return err
	}
	if isQueue := strings.HasPrefix(r.Consumer, protocol.SharedConsumerPrefix); isQueue != (r.User == "") {
		return invalidf("specify the user who owns the consumer, or omit the user for a queue (a name that starts with %s)", protocol.SharedConsumerPrefix)
	}
	return nil
}

// resolve looks up the user who owns the consumer, if the request names one.
func (r *deleteConsumerRequest) resolve(c *caller) error {
	if r.User == "" {
		return nil
	}
	user, err := c.findUser(r.User, r.Room)
	r.owner = user.Key
	return err
}

type deleteConsumerResponse struct {
	Deleted bool `json:"deleted"`
}

// deleteConsumer deletes a room's queue or a member's JetStream consumer, and records that in the audit log.
func (a *api) deleteConsumer(ctx context.Context, c *caller, in *deleteConsumerRequest) (deleteConsumerResponse, error) {
	entry := bus.AuditEntry{Room: in.Room, Detail: in.Consumer}
	if in.User != "" {
		entry.User = in.owner.NKey()
	}

	err := runAudited(ctx, c, consumerDelete, entry, func() (already bool, err error) {
		return false, a.queues.DeleteConsumer(ctx, in.Room, in.owner, in.Consumer, a.writeGuard(c))
	})
	return deleteConsumerResponse{true}, err
}

// consumerOperations returns the routes with which owners manage the JetStream consumers of their room.
func consumerOperations() []operation {
	example := bus.ConsumerInfo{
		Name: "billing", Kind: bus.ConsumerDurable, NKey: exampleMember.NKey, Handle: exampleMember.Handle, Lag: 12, LastAt: &exampleMember.AddedAt,
	}

	return []operation{
		queryOperation(route.Spec{
			ID: "listConsumers", Method: http.MethodGet, Path: "/v1/rooms/{room}/consumers", Tag: "queues",
			Summary: "List a room's consumers and their backlogs",
			Detail: "Available to the room's owners. These are the JetStream consumers that read the room's stored " +
				"messages: one for each shared work queue, plus the durable and ephemeral consumers that members have " +
				"created for themselves.",
			Response: consumersResponse{"ops", []bus.ConsumerInfo{example}}, Errors: queueErrors, Timeout: queueTimeout,
		}, consumerList, onDurableRoom((*api).listConsumers)),
		writeOperation(route.Spec{
			ID: "deleteConsumer", Method: http.MethodDelete, Path: "/v1/rooms/{room}/consumers/{consumer}", Tag: "queues",
			Summary: "Delete a queue or a member's consumer",
			Detail: "Available to the room's owners. This deletes the JetStream consumer behind a work queue or a member's " +
				"subscription, along with its record of which messages were processed. The room's messages are kept. A " +
				"member can create their consumer again.",
			Response: deleteConsumerResponse{true},
		}, http.StatusOK, consumerDelete, onDurableRoom((*api).deleteConsumer)),
	}
}
