package main

import (
	"context"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/events"
)

// addAudit makes the commands of events.Commands report their success to the gateway of this machine, if one runs.
func addAudit(parent string, commands []*cli.Command) {
	for _, c := range commands {
		name, action := parent+c.Name, c.Action
		addAudit(name+" ", c.Subcommands)
		shown, audited := events.Commands[name]
		if !audited {
			continue
		}
		if !cmdline.HasFlag(c.Flags, "control") {
			c.Flags = append(c.Flags, controlFlag("record the event at the gateway at `unix:PATH`"))
		}
		c.Action = func(ctx *cli.Context) error {
			if err := action(ctx); err != nil || ctx.Bool(lazyFlag) || control.IsRemote(ctx.String("control")) { // The gateway records a lazy import itself.
				return err
			}
			subject, detail := "", ""
			if ctx.NArg() > 0 {
				subject = ctx.Args().Get(ctx.NArg() - 1)
			}
			if shown != "" && ctx.IsSet(shown) {
				detail = shown + " " + ctx.String(shown)
			}
			gateway := admin.Gateway{Address: ctx.String("control"), Timeout: time.Second}
			_ = gateway.Ask(ctx.Context, func(deadline context.Context, gw *control.Client) error { // the change is made in any case
				return gw.ReportCommand(deadline, name, subject, detail)
			})
			return nil
		}
	}
}
