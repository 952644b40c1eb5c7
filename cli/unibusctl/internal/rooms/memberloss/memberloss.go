// Package memberloss says what a member's removal or demotion would end permanently, and what it would leave them. The
// commands and the web UI show that before they make the change.
package memberloss

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// Cluster is the API client, or an operator's direct access.
type Cluster interface {
	Hooks(ctx context.Context, q bus.HookQuery) ([]bus.HookInfo, error)
}

// Change is a planned change to one member of a room.
type Change struct {
	Room   bus.RoomInfo
	Member bus.MemberInfo
	After  []bus.AccessPeriod // the member's access after the change; empty for a removal
}

// Warnings returns a sentence, without a full stop, for each consequence that adding the member again wouldn't undo. It
// also names the webhooks through which they could still publish.
func (c Change) Warnings(ctx context.Context, cluster Cluster) (warnings []string) {
	var after bus.AccessPeriod
	if len(c.After) > 0 {
		after = c.After[0]
	}
	name := c.Member.DisplayName()

	if c.Member.Role == bus.Owner && after.Role != bus.Owner {
		warnings = append(warnings, name+" stops being an owner, which permanently cancels any invitations, read tokens and "+
			"automatic approvals that depend on that role")
	}
	if !c.Room.Durable || c.Room.Encrypted { // only other rooms have consumers and webhooks
		return warnings
	}

	switch isRemoved := after.Role == ""; {
	case !isRemoved && !c.losesTopics(after.Topics), !c.mayHaveConsumers(ctx, cluster):
	case isRemoved:
		warnings = append(warnings, fmt.Sprintf("any JetStream consumers that %s has in this room are deleted, with their read positions", name))
	default:
		warnings = append(warnings, fmt.Sprintf("any JetStream consumers of %s that read other topics are deleted, with their read positions", name))
	}

	if c.Member.Role.MayPublish() && !after.Role.MayPublish() {
		if hooks := c.knownHooks(ctx, cluster); len(hooks) > 0 {
			warnings = append(warnings, fmt.Sprintf("%s can still publish through %s, whose secret they have seen, until it is renewed: %s",
				name, wording.Pluralize(len(hooks), "webhook"), strings.Join(hooks, ", ")))
		}
	}
	return warnings
}

// losesTopics reports whether the member can now read a topic that the permissions in after don't allow.
func (c Change) losesTopics(after *bus.TopicPermissions) bool {
	readable := c.Member.Topics.Expand(c.Member.Handle).Readable(">")
	after = after.Expand(c.Member.Handle)
	return slices.ContainsFunc(readable, func(pattern string) bool { return !after.MaySubscribe(pattern) })
}

// mayHaveConsumers returns false only if the member is known to have no consumer. Only a room's owners can list them.
func (c Change) mayHaveConsumers(ctx context.Context, cluster Cluster) bool {
	lister, canList := cluster.(interface {
		Consumers(context.Context, bus.RoomID) ([]bus.ConsumerInfo, error)
	})
	if !canList {
		return true
	}
	consumers, err := lister.Consumers(ctx, c.Room.Room)
	return err != nil || slices.ContainsFunc(consumers, func(consumer bus.ConsumerInfo) bool { return consumer.NKey == c.Member.NKey })
}

// knownHooks returns the names of the room's publishing webhooks whose newest secret the member has seen.
func (c Change) knownHooks(ctx context.Context, cluster Cluster) (names []string) {
	hooks, _ := cluster.Hooks(ctx, bus.HookQuery{Room: c.Room.Room}) // the result of the change lists them too
	for _, hook := range hooks {
		if !hook.Reads && len(hook.Secrets) > 0 && hook.Secrets[0].SeenBy == c.Member.NKey {
			names = append(names, string(hook.Name))
		}
	}
	return names
}

// LastOwner returns a room's only permanent owner. ok is false if it has several, or none.
func LastOwner(members []bus.MemberInfo) (owner bus.MemberInfo, ok bool) {
	owners := slices.DeleteFunc(slices.Clone(members), func(m bus.MemberInfo) bool { return !m.IsPermanentOwner() })
	if len(owners) != 1 {
		return bus.MemberInfo{}, false
	}
	return owners[0], true
}
