package guide_test

import (
	"strings"
	"testing"
	"testing/fstest"

	"unibus.internal/cli/unibusctl/internal/guide"
	"unibus.internal/docs"
)

const page = `# People

You **let** somebody in, as [the guide](other.md#x) or [NATS](https://nats.io) says, and the line is long ([why](why.md)).

| to | run |
|---|---|
| see ` + "`a \\| b`" + ` | ` + "`unibusctl user list`" + ` |

| limit | default | |
|---|---|---|
| ` + "`UNIBUS_LEASE`" + ` | 10s | how long |

<!-- setup: for the tests -->

<a id="former-heading"></a>

1. First.
   And on.

` + "```" + `
unibusctl   user list     # as it is, however long this line may become for the window
` + "```" + `
`

const shown = `People
======

You let somebody in, as the guide or NATS (https://nats.io)
says, and the line is long.

  see ` + "`a | b`" + `
      ` + "`unibusctl user list`" + `

  ` + "`UNIBUS_LEASE`" + `
      default: 10s
      how long

1. First. And on.

    unibusctl   user list     # as it is, however long this line may become for the window
`

func TestText(t *testing.T) {
	files := fstest.MapFS{"use/people.md": {Data: []byte(page)}, "use/rooms.md": {}, "use/roomy.md": {}}
	pages, err := guide.Pages(files)
	if err != nil || len(pages) != 3 {
		t.Fatal(pages, err)
	}
	p, ok := guide.Find(pages, "peo")
	if got := p.Text(60); !ok || got != shown {
		t.Errorf("%t\n%s", ok, got)
	}
	if _, ok := guide.Find(pages, "room"); ok {
		t.Error("two pages are one")
	}
	if p, ok := guide.Find(pages, "rooms"); !ok || p.Name != "rooms" {
		t.Error("a page is not found by its name")
	}
}

// Every guide fits into a narrow window, but for the code that people copy.
func TestGuidesFitANarrowWindow(t *testing.T) {
	pages, err := guide.Pages(docs.Guides)
	if err != nil || len(pages) < 10 {
		t.Fatal(len(pages), err)
	}
	for _, p := range pages {
		for line := range strings.Lines(p.Text(60)) {
			if runes := []rune(strings.TrimRight(line, "\n")); len(runes) > 60 && !strings.HasPrefix(line, "    ") &&
				strings.Contains(string(runes[:59]), " ") {
				t.Errorf("%s: %s", p.Name, line)
			}
			if (strings.Contains(line, "](") && !strings.HasPrefix(line, "    func ")) || strings.HasPrefix(line, "|") {
				t.Errorf("%s still has marks: %s", p.Name, line)
			}
		}
	}
}
