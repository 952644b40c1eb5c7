package main

import (
	"fmt"
	"log"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var (
	numberPattern = regexp.MustCompile(`\d+(\.\d+)?`)
	rangePattern  = regexp.MustCompile(`^[\d.]+x \(([\d.]+) to ([\d.]+)\)$`) // as the benchmarks' ratioRow prints it
)

// results has the result of each row of the benchmarks, for each round.
type results map[string][]string

func readResults(file string) (rows results, names []string) {
	text, err := os.ReadFile(file)
	if err != nil {
		log.Fatal(err)
	}
	return parseResults(string(text))
}

// parseResults parses the output of the benchmarks, and also returns the names of the rows in order. An indented row belongs to the
// last row before it that is not indented.
func parseResults(text string) (rows results, names []string) {
	rows = results{}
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
		if rows[name] == nil {
			names = append(names, name)
		}
		rows[name] = append(rows[name], strings.TrimSpace(cells[2]))
	}
	return rows, names
}

// figure is one number of a row, over all rounds.
type figure struct {
	median, lowest, highest float64
	decimals                int
}

func (f figure) hasRange() bool { return f.lowest != f.highest }

func (f figure) format(unit string) string {
	text := fmt.Sprintf("%.*f%s", f.decimals, f.median, unit)
	if f.hasRange() {
		text += fmt.Sprintf(" (%.*f to %.*f)", f.decimals, f.lowest, f.decimals, f.highest)
	}
	return text
}

// parseFigure returns the number with this index in the rounds of a row. A row of a single round may give its own range.
func parseFigure(rounds []string, index int) (f figure, ok bool) {
	var values []float64
	for _, result := range rounds {
		if numbers := numberPattern.FindAllString(result, -1); index < len(numbers) {
			values = append(values, parseNumber(numbers[index]))
			_, fraction, _ := strings.Cut(numbers[index], ".")
			f.decimals = len(fraction)
		}
	}
	if len(values) == 0 {
		return f, false
	}
	slices.Sort(values)
	f.median = (values[(len(values)-1)/2] + values[len(values)/2]) / 2
	f.lowest = values[0]
	f.highest = values[len(values)-1]
	if own := rangePattern.FindStringSubmatch(rounds[0]); own != nil && len(rounds) == 1 {
		f.lowest = parseNumber(own[1])
		f.highest = parseNumber(own[2])
	}
	return f, true
}

// parseNumber parses what one of the patterns has matched.
func parseNumber(text string) float64 {
	n, _ := strconv.ParseFloat(text, 64)
	return n
}

// medianResult returns the first round's result, with each number replaced by its median in all rounds.
func medianResult(rounds []string) string {
	if len(rounds) == 0 {
		return ""
	}
	index := -1
	return numberPattern.ReplaceAllStringFunc(rounds[0], func(string) string {
		index++
		f, _ := parseFigure(rounds, index)
		return strconv.FormatFloat(f.median, 'f', f.decimals, 64)
	})
}
