// Package render writes the results of commands as tables, JSON or YAML, and draws progress bars.
//
// A table is complete in a pipe, and fitted to the width of a terminal. Control characters in its cells are escaped.
package render

import (
	"encoding/json"
	"fmt"
	"io"

	"github.com/goccy/go-yaml"
	"github.com/jedib0t/go-pretty/v6/table"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// CheckFormat returns a usage error for an unknown output format.
func CheckFormat(format string) error {
	switch format {
	case "table", "json", "yaml":
		return nil
	}
	return plain.UsageErrorf("output format %q: use table, json or yaml", format)
}

// Result is something that a command shows. Encoded as JSON it is a contract, with the
// rules of package api.
type Result interface {
	// Table fills a table for people.
	Table(t table.Writer)
}

// Write writes a result in a format: table, json or yaml.
func Write(w io.Writer, format string, r Result) error {
	// Checked again: the configuration file is read after the flag's Action.
	if err := CheckFormat(format); err != nil {
		return err
	}
	if format == "table" {
		_, err := fmt.Fprintln(w, Draw(r, columnsOf(w)))
		return err
	}
	var encoded []byte
	var err error
	if format == "json" {
		encoded, err = json.MarshalIndent(r, "", "  ")
	} else {
		// This package takes the json tags where there are no yaml ones, so the
		// keys are the same. All text is quoted: a volume may be named 1e3, yes
		// or -.inf, and readers of YAML differ in what they take for a text.
		encoded, err = yaml.MarshalWithOptions(r, yaml.UseJSONMarshaler(), yaml.CustomMarshaler(func(s string) ([]byte, error) { return json.Marshal(s) }))
	}
	if err != nil {
		return err
	}
	if n := len(encoded); n == 0 || encoded[n-1] != '\n' {
		encoded = append(encoded, '\n')
	}
	_, err = w.Write(encoded)
	return err
}
