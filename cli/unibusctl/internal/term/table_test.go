package term

import (
	"io"
	"strings"
	"testing"

	"github.com/jedib0t/go-pretty/v6/table"
)

func TestNarrowTerminalsHideMinorColumns(t *testing.T) {
	render := func(c *Console) string {
		w := NewTable()
		w.AppendHeader(table.Row{"stream", MinorColumn("size"), MinorColumn("reserved"), "status"})
		w.AppendRow(table.Row{strings.Repeat("x", 35), "1 MiB", "2 MiB", "ok"}) // 60 columns wide
		return c.RenderTable(w)
	}
	for width, want := range map[int]string{61: "STREAM SIZE RESERVED STATUS", 60: "STREAM SIZE STATUS", 50: "STREAM STATUS"} {
		got := render(&Console{Out: NewTerminalScreen(io.Discard, width)})
		header, _, _ := strings.Cut(got, "\n")
		isComplete := strings.Contains(got, "2 MiB")
		if strings.Join(strings.Fields(header), " ") != want || strings.Contains(got, "--verbose") == isComplete {
			t.Errorf("width %d: want the columns %s, and a note only if some are hidden:\n%s", width, want, got)
		}
	}
	for name, c := range map[string]*Console{
		"a pipe":           {Out: NewScreen(io.Discard)},
		"verbose":          {Out: NewTerminalScreen(io.Discard, 50), Verbose: true},
		"still too narrow": {Out: NewTerminalScreen(io.Discard, 40)},
	} {
		if got := render(c); !strings.Contains(got, "1 MiB") || !strings.Contains(got, "2 MiB") {
			t.Errorf("%s: a value is missing:\n%s", name, got)
		}
	}
}
