package api

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/rooms/gateway"
)

type queueSettingsResponse struct {
	Room   bus.RoomID            `json:"room" doc:"The ID of the room whose work queues are listed."`
	Queues []bus.ConfiguredQueue `json:"queues"`
}

func (a *api) listQueueSettings(ctx context.Context, _ *caller, in *roomPath) (queueSettingsResponse, error) {
	all, err := a.queues.Settings(ctx, in.Room)
	return queueSettingsResponse{in.Room, all}, err
}

func (a *api) getConsumerUsage(ctx context.Context, c *caller, _ *emptyRequest) (bus.ConsumerUsage, error) {
	return a.gateway.ConsumerUsage(ctx, c.key)
}

type setQueueRequest struct {
	queuePath
	apibody.SetQueue
}

func (r *setQueueRequest) check(*caller) error { return r.Validate(r.Queue) }

type queueChangeResponse struct {
	Already bool `json:"already" doc:"True if the queue was already in the requested state."`
}

// setQueue creates a work queue or changes its settings, and records that in the audit log.
func (a *api) setQueue(ctx context.Context, c *caller, in *setQueueRequest) (out queueChangeResponse, err error) {
	entry := in.auditEntry()
	entry.Detail += fmt.Sprintf(", max deliver %d, ack wait %s, max pending %d, topics %.200s", in.MaxDeliver,
		bus.BriefDuration(in.AckWait()), in.MaxAckPending, strings.Join(in.Topics, " "))

	// writeGuard authorizes the caller again before each write. Already means that there was nothing to change.
	err = runAudited(ctx, c, queueSet, entry, func() (_ bool, err error) {
		out.Already, err = a.gateway.SetQueue(ctx, gateway.QueueChange{
			Admin: c.key, Room: in.Room, Name: in.Queue, Settings: in.QueueSettings, FromNow: in.FromNow, Guard: a.writeGuard(c),
		})
		return out.Already, err
	})
	return out, err
}

type deleteQueueRequest struct {
	queuePath
	Force bool `query:"force" json:"-" doc:"Delete the queue even if it has unfinished jobs."`
}

// deleteQueue deletes a work queue, and records that in the audit log.
func (a *api) deleteQueue(ctx context.Context, c *caller, in *deleteQueueRequest) (out queueChangeResponse, err error) {
	entry := in.auditEntry()
	if in.Force {
		entry.Detail += ", forced"
	}

	// writeGuard authorizes the caller again before each write. Already means that there was nothing to change.
	err = runAudited(ctx, c, queueDelete, entry, func() (_ bool, err error) {
		out.Already, err = a.queues.Delete(ctx, in.Room, in.Queue, in.Force, a.writeGuard(c))
		return out.Already, err
	})
	return out, err
}

// queueSettingsOperations returns the routes with which admins configure a room's queues. These routes reveal no jobs,
// so the admin need not be a member of the room.
func queueSettingsOperations() []operation {
	const path = "/v1/rooms/{room}/queue-settings"
	example := bus.DefaultQueueSettings("resize")
	return []operation{
		queryOperation(route.Spec{
			ID: "listQueueSettings", Method: http.MethodGet, Path: path, Tag: "queues", Summary: "List a room's queues and their settings",
			Detail:   "Requires the admin or auditor role. Queues are sorted by name.",
			Response: queueSettingsResponse{"builds", []bus.ConfiguredQueue{{Name: "resize", QueueSettings: example, Unfinished: 5}}},
			Errors:   queueErrors, Timeout: queueTimeout,
		}, queueSettings, onDurableRoom((*api).listQueueSettings)),
		queryOperation(route.Spec{
			ID: "getConsumerUsage", Method: http.MethodGet, Path: "/v1/consumer-usage", Tag: "queues",
			Summary: "Show how many consumers the rooms have, and the limits",
			Detail: "Requires the admin or auditor role. Each work queue in a room uses a JetStream consumer, and the " +
				"number of consumers is limited. Use this route to check that new queues will fit before you create them.",
			Response: bus.ConsumerUsage{MaxPerUser: 200, MaxPerRoom: 500, MaxTotal: 2000, Total: 3, Rooms: []bus.RoomConsumers{
				{Room: "builds", Consumers: 3, Queues: 2, Owned: true, Charged: true},
			}},
			Errors: []int{http.StatusForbidden}, Timeout: queueTimeout,
		}, queueSettings, (*api).getConsumerUsage),
		writeOperation(route.Spec{
			ID: "setQueue", Method: http.MethodPut, Path: path + "/{queue}", Tag: "queues", Summary: "Create a queue, or change its settings",
			Detail: "Requires the admin role. A queue distributes a room's messages among workers. Changing its settings " +
				"doesn't reset its record of which messages were processed.",
			Body: example, Response: queueChangeResponse{},
		}, http.StatusOK, queueSet, onDurableRoom((*api).setQueue)),
		writeOperation(route.Spec{
			ID: "deleteQueue", Method: http.MethodDelete, Path: path + "/{queue}", Tag: "queues", Summary: "Delete a queue",
			Detail: "Requires the admin role. A queue distributes a room's messages among workers. Its record of which " +
				"messages were processed is lost, but the messages themselves are kept.",
			Response: queueChangeResponse{},
		}, http.StatusOK, queueDelete, onDurableRoom((*api).deleteQueue)),
	}
}
