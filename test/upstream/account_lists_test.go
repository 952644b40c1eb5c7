package upstream

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
)

// Any account can read a server's metadata, but not another account's mappings. The system account reads those, and
// sees what a reload has changed or removed.
func TestMappingsArePrivateButMetadataIsNot(t *testing.T) {
	t.Parallel()
	s := start(t, 1, "")
	original := s.configText(t, 0)

	for _, lists := range []map[string]string{{sys.AppAccountsKey: "first", sys.AppSharesKey: "a.> b.*"}, {sys.AppAccountsKey: ""}} {
		var mappings strings.Builder
		for key, list := range lists {
			fmt.Fprintf(&mappings, "%s: %q\n", key, sys.EncodeList(list))
		}
		s.reloadWith(t, 0, strings.Replace(original, "accounts {\n",
			"server_metadata { unibus_config: public }\naccounts {\nAUTH { mappings {\n"+mappings.String()+"} }\n", 1))

		system := s.connect(t, 0, "sys")
		varz, err := sys.RequestVarz(t.Context(), system, system.ConnectedServerId())
		if err != nil || !sys.HasLists(varz.Metadata) || varz.Metadata[sys.AppAccountsKey] != lists[sys.AppAccountsKey] ||
			varz.Metadata[sys.AppSharesKey] != lists[sys.AppSharesKey] {
			t.Fatalf("the system account reads %v, %v; want %v", varz.Metadata, err, lists)
		}
	}

	user := s.connect(t, 0, "bus")
	cluster.WaitFor(t, 30*time.Second, "the metadata in an account's own report", func() error {
		m, err := user.Request("$SYS.REQ.ACCOUNT.PING.CONNZ", nil, cluster.Patience)
		if err != nil {
			return err
		}
		var response struct {
			Server struct{ Metadata map[string]string }
		}
		if err := json.Unmarshal(m.Data, &response); err != nil || fmt.Sprint(response.Server.Metadata) != "map[unibus_config:public]" {
			return fmt.Errorf("%s", m.Data)
		}
		return nil
	})
	if m, err := user.Request("$SYS.REQ.ACCOUNT.AUTH.INFO", nil, cluster.Patience); err == nil {
		t.Errorf("an account reads the mappings of another: %s", m.Data)
	}
}
