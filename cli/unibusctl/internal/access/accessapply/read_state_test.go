package accessapply

import (
	"testing"

	"unibus.internal/bus"
)

// New durable rooms must fit into the storage of each node, and into what all rooms and files
// may reserve.
func TestSpaceLeft(t *testing.T) {
	node := func(limit, reserved uint64) bus.ClusterNode {
		return bus.ClusterNode{Space: bus.NodeSpace{Limit: limit << 20, Reserved: reserved << 20}}
	}
	rooms := bus.Limit{Name: "rooms", Used: 500 << 20, Limit: 480 << 20} // 80 % of 600 MiB
	for _, c := range []struct {
		now  bus.Cluster
		want int64
	}{
		{bus.Cluster{}, 0},
		{bus.Cluster{Nodes: []bus.ClusterNode{node(1000, 500), node(0, 0), node(900, 500)}}, 400 << 20},
		{bus.Cluster{Nodes: []bus.ClusterNode{node(1000, 500)}, Limits: []bus.Limit{{Name: "files", Limit: 1}, rooms}}, 100 << 20},
		{bus.Cluster{Nodes: []bus.ClusterNode{node(500, 500)}, Limits: []bus.Limit{rooms}}, 1},
	} {
		if got := freeRoomBytes(c.now); got != c.want {
			t.Errorf("%+v: %d, want %d", c.now, got, c.want)
		}
	}
}
