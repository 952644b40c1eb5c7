package rooms

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Nodes of the previous release refuse the parameters that keep a lookup independent of a room's size. The client then
// reads everything, and must come to the same results.
func TestLookupsOnOlderNodes(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const room = "ops"
	w := newWorld(t, cluster.Options{Bin: cluster.Released(t, cluster.Release7)})
	w.WriteAdminSeed(w.Admin)
	w.mustRun(t, "room", "create", room, "--durable")
	for _, name := range []string{"alice", "bob"} {
		w.AddUser(name)
		w.mustRun(t, "room", "add", room, name)
	}
	api, ctx := w.SDK(t, w.Admin), timeoutContext(t)

	info, err := api.RoomInfo(ctx, room)
	if err != nil || info.Members != 3 || !info.Durable {
		t.Errorf("got %+v and %v, want a durable room with 3 members", info, err)
	}
	for query, want := range map[sdk.MemberQuery][]bus.Handle{
		{User: "bob"}:               {"bob"},
		{User: "nobody"}:            nil,
		{Owners: true}:              {bus.Handle(w.Admin.Name)},
		{User: "bob", Owners: true}: {"bob", bus.Handle(w.Admin.Name)},
	} {
		members, err := api.FindMembers(ctx, room, query)
		var got []bus.Handle
		for _, m := range members {
			got = append(got, m.Handle)
		}
		slices.Sort(got)
		slices.Sort(want)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%+v: got %v and %v, want %v", query, got, err, want)
		}
	}

	w.Bin = cluster.Binaries(t) // for unibusctl
	w.mustRun(t, "room", "pub", room, "--topic", "disk", "first")
	w.mustRun(t, "room", "pub", room, "--topic", "load", "second")
	out := w.mustRun(t, "room", "history", room, "--topic", "disk")
	if !strings.Contains(out, "first") || strings.Contains(out, "second") {
		t.Errorf("the history of topic disk is:\n%s", out)
	}
}
