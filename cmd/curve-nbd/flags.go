package main

import (
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// setting declares a flag that may also stand in the environment and in the configuration file.
func setting[T string | bool | int | int64 | time.Duration](name string, value T, usage string) cli.Flag {
	return newSetting(name, value, usage, "")
}

// optional declares a setting that has no default value. unset says in the help what happens without it.
func optional[T string | []string | int | time.Duration](name, usage, unset string) cli.Flag {
	return newSetting(name, *new(T), usage, unset)
}

func newSetting(name string, value any, usage, defaultText string) cli.Flag {
	env := cmdline.Env(name)
	switch value := value.(type) {
	case string:
		return &cli.StringFlag{Name: name, Usage: usage, Value: value, DefaultText: defaultText, EnvVars: env}
	case bool:
		return &cli.BoolFlag{Name: name, Usage: usage, Value: value, DefaultText: defaultText, EnvVars: env}
	case int:
		return &cli.IntFlag{Name: name, Usage: usage, Value: value, DefaultText: defaultText, EnvVars: env}
	case int64:
		return &cli.Int64Flag{Name: name, Usage: usage, Value: value, DefaultText: defaultText, EnvVars: env}
	case time.Duration:
		return &cli.DurationFlag{Name: name, Usage: usage, Value: value, DefaultText: defaultText, EnvVars: env}
	case []string:
		return &cli.StringSliceFlag{Name: name, Usage: usage, DefaultText: defaultText, EnvVars: env}
	}
	panic(fmt.Sprintf("setting %s: no flag takes a %T", name, value))
}

// required refuses a command line that leaves one of these flags empty.
func required(ctx *cli.Context, flags ...string) error {
	for _, flag := range flags {
		if ctx.String(flag) == "" {
			return plain.UsageErrorf("missing flag --%s; see %s --help", flag, ctx.Command.HelpName)
		}
	}
	return nil
}
