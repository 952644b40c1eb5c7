// Command beside compares the benchmarks of two builds in a table:
//
//	beside OLDER NEWER
//
// Both files have the output of one build's benchmarks. The first table has all figures that
// both have. For each goal that the newer build misses, the second one has the resource that
// limits the figure.
package main

import (
	"cmp"
	"fmt"
	"log"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// goal is one line of the table.
type goal struct {
	measure         string
	row             string  // row of the benchmark output; "a > b" is row b below row a
	figureIndex     int     // index of the number within that row
	unit            string  // suffix of the number
	atLeast         float64 // lower bound; 0: see atMost
	atMost          float64 // upper bound; 0: no limit
	relativeToOlder bool    // atLeast is a multiple of the older build's figure
}

var goals = []goal{
	{measure: "plain room, delivered a second, beside bare NATS", row: "heard a second, 32 publishers, plain room", figureIndex: 1, unit: "x", atLeast: 0.8},
	{measure: "encrypted room, the same", row: "heard a second, 32 publishers, encrypted room", figureIndex: 1, unit: "x", atLeast: 0.3},
	{measure: "durable room, sent and delivered a second, beside bare JetStream", row: "published and heard a second, durable room", figureIndex: 1, unit: "x", atLeast: 0.85},
	{measure: "durable room, 32 senders who wait for each answer", row: "stored a second, 32 senders, 1 in flight each, durable room", figureIndex: 1, unit: "x", atLeast: 1},
	{measure: "the same with 16 messages in flight for each", row: "stored a second, 32 senders, 16 in flight each, durable room", figureIndex: 1, unit: "x", atLeast: 0.65},
	{measure: "heard a second, beside a bare consumer", row: "heard a second, of bare publishers, durable room", figureIndex: 1, unit: "x", atLeast: 0.8},
	{measure: "stored one after the other, p50 beside a bare publish", row: "stored, one after the other, durable room", figureIndex: 2, unit: "x", atMost: 1.6},
	{measure: "the same 31 beside one who repeats ids, beside one who does not", row: "stored a second by the others, beside one who repeats ids", figureIndex: 1, unit: "x", atLeast: 0.9},
	{measure: "gateway: fetch and ack, beside direct access", row: "fetch and ack, gateway / service key", unit: "x", atLeast: 0.85},
	{measure: "gateway: one job at a time, the same", row: "one job at a time, gateway / service key", unit: "x", atLeast: 0.8},
	{measure: "gateway: median request, beside direct subjects", row: "median request, gateway / service key", unit: "x", atMost: 1.6},
	{measure: "logins a second, beside static users", row: "callout / static, same round", unit: "x", atLeast: 0.62},
	{measure: "CPU of the auth services for a login, in its four signatures", row: "4 ed25519 operations of it: the floor, and how far above", figureIndex: 1, unit: "x", atMost: 2.1},
	{measure: "heap for each access record", row: "heap of that View", figureIndex: 1, unit: " B", atMost: 400},
	{measure: "upload of a file, beside JetStream's object store", row: "upload of a file / object store", unit: "x", atLeast: 0.9},
	{measure: "download of a file, the same", row: "download of a file / object store", unit: "x", atLeast: 0.9},
	{measure: "publishing, waiting, beside a RabbitMQ quorum queue", row: "publishing, waiting / RabbitMQ", unit: "x", atLeast: 1},
	{measure: "publishing, pipelined, the same", row: "publishing, pipelined / RabbitMQ", unit: "x", atLeast: 1},
	{measure: "work queue, waiting, the same", row: "work queue, waiting / RabbitMQ", unit: "x", atLeast: 1},
	{measure: "work queue, pipelined, the same", row: "work queue, pipelined / RabbitMQ", unit: "x", atLeast: 1},
	{measure: "room pub with 20,000 users, beside 200", row: "room pub, many users / few", unit: "x", atMost: 1.5},
	{measure: "login, the same", row: "login, many users / few", unit: "x", atMost: 1.5},
	{measure: "sign-in, the same", row: "sign-in, many users / few", unit: "x", atMost: 1.5},
	{measure: "join, the same", row: "join without a handle in the invite, many users / few", unit: "x", atMost: 1.5},
	{measure: "room add, the same", row: "room add, many users / few", unit: "x", atMost: 1.5},
	{measure: "user suspend, the same", row: "user suspend, many users / few", unit: "x", atMost: 1.5},
	{measure: "first page of users, the same", row: "first page of users, many users / few", unit: "x", atMost: 1.5},
	{measure: "change of a member's role, p50 in raw writes", row: "PUT .../members/{user}, 1 client: p50 / p99 > p50 in raw puts", unit: "x", atMost: 4},
	{measure: "changes of a role a second, 32 clients", row: "PUT .../members/{user}, 32 clients, three nodes: a second", atLeast: 0.9, relativeToOlder: true},
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: beside OLDER NEWER")
	}
	var runs [2]map[string]string
	var names []string
	for i, file := range os.Args[1:] {
		text, err := os.ReadFile(file)
		if err != nil {
			log.Fatal(err)
		}
		runs[i], names = parseResults(string(text))
	}
	fmt.Printf("\n| %-100s | %-28s | %-28s |\n| --- | --- | --- |\n", "measure", "older", "this")
	for _, name := range names {
		if was := runs[0][name]; numberPattern.MatchString(was) && !strings.HasSuffix(name, "bound by") {
			fmt.Printf("| %-100s | %-28s | %-28s |\n", name, was, runs[1][name])
		}
	}
	fmt.Printf("\n| %-80s | %8s | %8s | %-12s | |\n| --- | --- | --- | --- | --- |\n", "measure", "older", "this", "wanted")
	for _, g := range goals {
		fmt.Println(g.formatRow(runs[0], runs[1]))
	}
}

// formatRow returns the line of the table for the goal.
func (g goal) formatRow(older, newer map[string]string) string {
	olderValue, olderErr := g.parseFigure(cmp.Or(older[g.row], newer[g.row+", older release"])) // see BenchmarkFiles
	newerValue, err := g.parseFigure(newer[g.row])
	if err != nil || (olderErr != nil && g.relativeToOlder) {
		return fmt.Sprintf("| %-80s | not measured |", g.measure)
	}
	show := func(f float64) string { return strconv.FormatFloat(f, 'f', -1, 64) + g.unit }
	wanted, met := "", true
	switch {
	case g.relativeToOlder:
		wanted = fmt.Sprintf(">= %gx older", g.atLeast)
		met = newerValue >= g.atLeast*olderValue
	case g.atLeast > 0:
		wanted = ">= " + show(g.atLeast)
		met = newerValue >= g.atLeast
	case g.atMost > 0:
		wanted = "<= " + show(g.atMost)
		met = newerValue <= g.atMost
	}
	before := show(olderValue)
	verdict := ""
	if olderErr != nil { // the older build has no such benchmark
		before = ""
	}
	if !met {
		above, _, _ := strings.Cut(g.row, " > ")
		verdict = "missed"
		if newer[above+" > bound by"] != "" {
			verdict += ", bound by " + newer[above+" > bound by"]
		}
	}
	return fmt.Sprintf("| %-80s | %8s | %8s | %-12s | %s |", g.measure, before, show(newerValue), wanted, verdict)
}

var numberPattern = regexp.MustCompile(`\d+(\.\d+)?`)

func (g goal) parseFigure(result string) (float64, error) {
	all := numberPattern.FindAllString(result, -1)
	if g.figureIndex >= len(all) {
		return 0, fmt.Errorf("no row %q", g.row)
	}
	return strconv.ParseFloat(all[g.figureIndex], 64)
}

// parseResults returns the results of all rows, and their names in order. An indented row belongs to the last row before
// it that is not indented. A row that occurs in several rounds gets the median of each of its figures.
func parseResults(text string) (rows map[string]string, names []string) {
	rounds := map[string][]string{}
	above := ""
	for line := range strings.Lines(text) {
		cells := strings.Split(line, "|")
		if len(cells) < 4 {
			continue
		}
		name := strings.TrimSpace(cells[1])
		if strings.HasPrefix(cells[1], "   ") {
			name = above + " > " + name
		} else {
			above = name
		}
		if rounds[name] == nil {
			names = append(names, name)
		}
		rounds[name] = append(rounds[name], strings.TrimSpace(cells[2]))
	}
	rows = map[string]string{}
	for name, results := range rounds {
		rows[name] = medianResult(results)
	}
	return rows, names
}

// medianResult returns the first result, with each figure replaced by the median of that figure in all results.
func medianResult(results []string) string {
	index := -1
	return numberPattern.ReplaceAllStringFunc(results[0], func(first string) string {
		index++
		var figures []float64
		for _, r := range results {
			if all := numberPattern.FindAllString(r, -1); index < len(all) {
				f, _ := strconv.ParseFloat(all[index], 64) // the pattern has matched
				figures = append(figures, f)
			}
		}
		slices.Sort(figures)
		_, decimals, _ := strings.Cut(first, ".")
		return strconv.FormatFloat((figures[(len(figures)-1)/2]+figures[len(figures)/2])/2, 'f', len(decimals), 64)
	})
}
