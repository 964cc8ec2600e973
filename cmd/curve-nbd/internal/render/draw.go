package render

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/jedib0t/go-pretty/v6/text"
	"golang.org/x/term"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

const (
	// usualColumns is the width of a terminal that does not know its own.
	usualColumns = 80
	// leastColumns is how narrow a column may become before names in it are hard to read.
	leastColumns = 16
	// columnGap is between columns.
	columnGap = "  "
)

// columnsOf is how wide a line may be; 0, for no limit, if a program reads it.
func columnsOf(w io.Writer) int {
	file, ok := w.(*os.File)
	if !ok || !term.IsTerminal(int(file.Fd())) {
		return 0
	}
	if columns, _, err := term.GetSize(int(file.Fd())); err == nil && columns > 0 {
		return columns
	}
	return usualColumns
}

// Listing is drawn under a title, below a Result whose method Listings returns it. It is never encoded.
type Listing struct {
	Title  string `json:"-"`
	Result `json:"-"`
}

// Draw draws a result for people, in lines of at most so many columns if that is not 0.
func Draw(r Result, columns int) string {
	s := newSheet()
	r.Table(plainTable{s})
	drawn := s.render(columns)
	if whole, ok := r.(interface{ Listings() []Listing }); ok {
		for _, part := range whole.Listings() {
			drawn += "\n\n" + plain.Name(part.Title) + "\n" + Draw(part.Result, columns)
		}
	}
	return drawn
}

// sheet is a table that knows how wide it is. It has neither frames nor colours: easy on
// the eye, and awk can cut it.
type sheet struct {
	table.Writer
	header table.Row
	rows   []table.Row
}

func newSheet() *sheet {
	t := table.NewWriter()
	style := table.StyleDefault
	style.Name = "plain"
	style.Options = table.OptionsNoBordersAndSeparators
	style.Box.PaddingLeft = ""
	style.Box.PaddingRight = columnGap
	style.Format.Header = text.FormatUpper
	t.SetStyle(style)
	t.SuppressTrailingSpaces()
	return &sheet{Writer: t}
}

func (s *sheet) AppendHeader(row table.Row, config ...table.RowConfig) {
	s.header = row
	s.Writer.AppendHeader(row, config...)
}

func (s *sheet) AppendRow(row table.Row, config ...table.RowConfig) {
	s.rows = append(s.rows, row)
	s.Writer.AppendRow(row, config...)
}

// Minor is the title of a column that is left out on a terminal too narrow for all.
type Minor string

// render makes a table that is too wide narrower: names that are very long get lines of
// their own, minor columns go, and what then is too wide for its column is broken into
// lines. Where that would leave columns that nobody can read, a row becomes a paragraph,
// with a line for each of its cells.
func (s *sheet) render(columns int) string {
	if columns == 0 || s.fits(columns) {
		return s.Render()
	}
	if s.header == nil {
		return s.renderNarrow(columns)
	}
	rest, names := s.withoutLongNames(columns)
	for i := rest.minorColumn(); i >= 0 && !rest.fits(columns); i = rest.minorColumn() {
		rest = rest.withoutColumn(i)
	}
	if !rest.fits(columns) && rest.limit(columns) < leastColumns {
		return s.paragraphs().renderNarrow(columns)
	}
	lines := strings.Split(rest.renderNarrow(columns), "\n")
	for i, line := range lines {
		if strings.Contains(line, nameAbove) {
			lines[i] = wrapLines(names[0], columns) + "\n" + strings.Replace(line, nameAbove, "^", 1)
			names = names[1:]
		}
	}
	return strings.Join(lines, "\n")
}

// nameAbove stands for a name until the table is drawn: no text has this character.
const nameAbove = "\uE000"

// withoutLongNames replaces names that are longer than half a line, one in each row.
func (s *sheet) withoutLongNames(columns int) (rest *sheet, names []string) {
	rest = newSheet()
	rest.AppendHeader(s.header)
	for _, row := range s.rows {
		long := slices.IndexFunc(row, func(cell any) bool {
			name, ok := cell.(string)
			return ok && len(name) > columns/2 && !strings.Contains(name, " ")
		})
		if long >= 0 {
			names = append(names, row[long].(string))
			row = slices.Clone(row)
			row[long] = nameAbove
		}
		rest.AppendRow(row)
	}
	return rest, names
}

// minorColumn is the first that is minor, or -1.
func (s *sheet) minorColumn() int {
	return slices.IndexFunc(s.header, func(title any) bool {
		_, ok := title.(Minor)
		return ok
	})
}

func (s *sheet) withoutColumn(i int) *sheet {
	rest := newSheet()
	rest.AppendHeader(slices.Delete(slices.Clone(s.header), i, i+1))
	for _, row := range s.rows {
		rest.AppendRow(slices.Delete(slices.Clone(row), i, i+1))
	}
	return rest
}

// renderNarrow breaks what is too wide for its column into lines.
func (s *sheet) renderNarrow(columns int) string {
	if !s.fits(columns) {
		configs := make([]table.ColumnConfig, len(s.widths()))
		for i := range configs {
			configs[i] = table.ColumnConfig{Number: i + 1, WidthMax: max(s.limit(columns), 1), WidthMaxEnforcer: wrapLines}
		}
		s.SetColumnConfigs(configs)
	}
	return s.Render()
}

func (s *sheet) fits(columns int) bool {
	widths := s.widths()
	total := (len(widths) - 1) * len(columnGap)
	for _, width := range widths {
		total += width
	}
	return total <= columns
}

// limit is the greatest width of a column with which all fit on a line: narrow columns
// leave room to the others.
func (s *sheet) limit(columns int) int {
	widths := slices.Sorted(slices.Values(s.widths()))
	room := columns - (len(widths)-1)*len(columnGap)
	for i, width := range widths {
		if share := room / (len(widths) - i); width > share {
			return share
		}
		room -= width
	}
	return room
}

func (s *sheet) widths() (widths []int) {
	for _, row := range append([]table.Row{s.header}, s.rows...) {
		for i, cell := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			widths[i] = max(widths[i], text.LongestLineLen(fmt.Sprint(cell)))
		}
	}
	return widths
}

// wrapLines breaks lines between words, and words that are longer than a line.
func wrapLines(cell string, width int) string {
	lines := strings.Split(cell, "\n")
	for i, line := range lines {
		lines[i] = text.WrapSoft(line, width)
	}
	return strings.Join(lines, "\n")
}

// paragraphs draws a line for each cell, after the name of its column.
func (s *sheet) paragraphs() *sheet {
	p := newSheet()
	for i, row := range s.rows {
		if i > 0 {
			p.AppendRow(table.Row{"", ""})
		}
		for column, cell := range row {
			p.AppendRow(table.Row{s.header[column], cell})
		}
	}
	return p
}

// plainTable applies plain.Lines to every cell.
type plainTable struct{ table.Writer }

func (t plainTable) AppendRow(row table.Row, config ...table.RowConfig) {
	for i, cell := range row {
		if text := fmt.Sprint(cell); plain.Lines(text) != text {
			row[i] = plain.Lines(text)
		}
	}
	t.Writer.AppendRow(row, config...)
}
