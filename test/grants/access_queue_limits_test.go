package grants

import (
	"encoding/json"
	"fmt"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A file whose queues exceed the caller's or the cluster's limit on consumers changes nothing, and one that just fits
// is applied.
func TestApplyChecksConsumerLimitsFirst(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newFileWorld(t, cluster.Options{Env: map[cluster.Service]map[string]string{cluster.Membership: {"UNIBUS_CONSUMER_LIMITS": "3:4:9:5"}}})
	w.AddUser("ann")
	w.apply(t, writeAccessFile(t, "version: 3\nrooms: {first: {durable: true, retention: {jobs: true}, members: {admin: owner}, queues: {a: {}, b: {}}}}"), "--yes")

	secondRoom := func(owner, queues string) string {
		return writeAccessFile(t, fmt.Sprintf("version: 3\nrooms: {second: {durable: true, retention: {jobs: true}, members: {%s: owner}, queues: {%s}}}", owner, queues))
	}
	wantBlocked := func(file, newRoom string) {
		t.Helper()
		var result struct {
			Applied bool
			Blocked string
		}
		team.NoError(t, json.Unmarshal([]byte(w.want(t, 1, "", "apply", file, "--yes", "--json").Stdout), &result))
		if result.Applied || result.Blocked == "" {
			t.Errorf("the file was not blocked: %+v", result)
		}
		w.want(t, 1, "", "room", "show", newRoom)
	}

	// The admin may have four queues, and the cluster five.
	wantBlocked(secondRoom("admin", "a: {}, b: {}, c: {}"), "second")
	w.apply(t, secondRoom("ann", "a: {}, b: {}"), "--yes")

	const thirdRoom = "version: 3\nrooms: {third: {durable: true, retention: {jobs: true}, members: {ann: owner}, queues: {%s}}}"
	wantBlocked(writeAccessFile(t, fmt.Sprintf(thirdRoom, "a: {}, b: {}")), "third")
	w.apply(t, writeAccessFile(t, fmt.Sprintf(thirdRoom, "a: {}")), "--yes")
}
