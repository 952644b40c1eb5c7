package nodeconf

import (
	"bytes"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// Taking shares or an edit of nats.conf out of rendered files gives what rendering without them gives.
func TestWithoutMatchesRendering(t *testing.T) {
	var shares []bus.AppShare
	for _, text := range []string{"from=shop to=stats subjects=shop.>", "from=shop to=late subjects=shop.>", "from=late to=shop service=ask.*"} {
		share, err := bus.ParseShare(text)
		if err != nil {
			t.Fatal(err)
		}
		shares = append(shares, share)
	}

	for _, showsLists := range []bool{false, true} {
		render := func(shares []bus.AppShare, common string) ServerFiles {
			c := nodeConfig{
				Shares: shares, Common: common, ShowsLists: showsLists, Key: map[string]string{}, Both: map[string][]string{},
				Accounts: []inventory.Account{{Name: "shop", AllowsLeaves: true}, {Name: "stats"}, {Name: "late"}},
			}
			for _, k := range Keys() {
				c.Key[k.Name], c.Both[k.Name] = "", nil
			}
			files := ServerFiles{}
			for _, f := range renderTemplates(c) {
				if strings.HasPrefix(f.Name, "nats/") {
					files[f.Name] = f.Data
				}
			}
			return files
		}

		const edit, previous = "max_subs: 9\nMAX_PAYLOAD: 1", "max_conn: 7"
		for name, c := range map[string]struct {
			omission Omission
			want     ServerFiles
		}{
			"nothing":      {Omission{}, render(shares, edit)},
			"some shares":  {Omission{Shares: shares[1:]}, render(shares[:1], edit)},
			"all shares":   {Omission{Shares: shares}, render(nil, edit)},
			"an edit":      {Omission{NATSConf: new(previous)}, render(shares, previous)},
			"a first edit": {Omission{Shares: shares[:1], NATSConf: new("")}, render(shares[1:], "")},
		} {
			got, err := render(shares, edit).Without(c.omission)
			if err != nil || len(got) != len(c.want)-1 { // all but LocalConf
				t.Fatalf("%s: %d of %d files: %v", name, len(got), len(c.want), err)
			}
			for _, f := range got {
				if !bytes.Equal(f.Data, c.want[f.Name]) {
					t.Errorf("%s: %s is\n%s\nwant\n%s", name, f.Name, f.Data, c.want[f.Name])
				}
			}
		}
	}
}
