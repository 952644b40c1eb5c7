package promises

import (
	"unibus.internal/test/cluster"
	"unibus.internal/test/controls"
)

// missingWaits makes tests of a release wait for a condition that they took for granted, as today's tests do. Without
// these edits they fail now and then. No edit changes an assertion.
var missingWaits = map[string][]controls.Edit{
	cluster.Release6: {waitForPeers, waitForStoreOfFiles},
	cluster.Release7: {waitForPeers, waitForStoreOfFiles, waitOutLease},
	cluster.Release8: {waitForPeers, waitForStoreOfFiles, waitOutLease},
	cluster.Release9: {waitForStoreOfFiles},
}

// patientSDKTest lets TestSDK of the releases before level 10 pass on a slow machine. A release's whole suite runs alone and without
// these edits, so it keeps its limits.
var patientSDKTest = []controls.Edit{
	{
		File: "test/cluster/probe.go", Old: "context.WithTimeout(t.Context(), timeout)",
		New: "context.WithTimeout(t.Context(), max(2*timeout, 25*time.Second))",
	},
	{File: "test/cluster/probe.go", Old: "probeTimeout = 2 * time.Second", New: "probeTimeout = 10 * time.Second"},
	{File: "test/rooms/sdk_test.go", Old: "(try == 0 || slow > time.Second)", New: "try == 0"},
	{File: "test/rooms/sdk_test.go", Old: "if slow > time.Second {", New: "if slow > 10*time.Second {"},
	{File: "test/rooms/sdk_test.go", Old: "WithTimeout(t.Context(), 3*time.Second)", New: "WithTimeout(t.Context(), 25*time.Second)"},
	{File: "test/rooms/sdk_test.go", Old: "WithTimeout(t.Context(), time.Second)", New: "WithTimeout(t.Context(), 5*time.Second)"},
}

// waitForPeers lets a node that has just started hear from the others, before its server is frozen.
var waitForPeers = controls.Edit{
	File: "test/operate/clients_test.go",
	Old:  "\n\tstarted()\n",
	New: `
	started()
	cluster.WaitFor(t, time.Minute, "n1 to know the other nodes", func() error {
		r, err := c.API(1, c.Admin).Send(t.Context(), team.Request{Method: "GET", Path: "/v1/me"})
		if err != nil {
			return err
		}
		if nodes := r.Header.Get("Unibus-Nodes"); strings.Count(nodes, "https://") != 3 {
			return fmt.Errorf("it knows %q", nodes)
		}
		return nil
	})
`,
}

// waitForStoreOfFiles lets each replica of the store of files get an entry in its log, before a new cluster is killed. A replica with
// an empty log elects a leader only together with both others.
var waitForStoreOfFiles = controls.Edit{
	File: "test/operate/cluster_test.go",
	Old:  "\nfunc laterStartOrders(t *testing.T, c *cluster.Cluster) {\n",
	New: `
func laterStartOrders(t *testing.T, c *cluster.Cluster) {
	system := c.Sys()
	for _, i := range c.Nodes() {
		request := fmt.Sprintf("{%q:%q,%q:%q}", "account", "BUS", "server_name", fmt.Sprint("n", i))
		cluster.WaitFor(t, time.Minute, "the store of files", func() error {
			m, err := system.Request("$SYS.REQ.SERVER.PING.RAFTZ", []byte(request), 2*time.Second)
			if err != nil {
				return err
			}
			if groups := string(m.Data); !strings.Contains(groups, "\"committed\":") || strings.Contains(groups, "\"committed\":0") {
				return fmt.Errorf("the Raft groups are %s", groups)
			}
			return nil
		})
	}
	system.Close()
`,
}

// waitOutLease lets a change wait out the lease of a killed service, so that the removal that the
// test times need not wait for it.
var waitOutLease = controls.Edit{
	File: "test/api/hooks_test.go",
	Old:  "\th.readAll(t, dir, writes.Secret)\n",
	New: `	h.readAll(t, dir, writes.Secret)
	description := "read by a job"
	if _, err := h.SDK(t, h.Admin).PatchRoom(t.Context(), "alerts", bus.RoomPatch{Description: &description}); err != nil {
		t.Fatal(err)
	}
`,
}
