package main

import (
	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

func backupTargetCommand() *cli.Command {
	return &cli.Command{
		Name:  "target",
		Usage: "give names to places for backups",
		Description: `A backup target is a place with its credentials and its key. All gateways know it,
and schedules need one.

   curve-nbd backup target add offsite s3://bucket/prefix --key-file backup.key
   curve-nbd backup create pg-data --to offsite`,
		Subcommands: []*cli.Command{{
			Name:      "add",
			Usage:     "check a place, and remember it",
			ArgsUsage: "NAME PLACE",
			Description: `Stores the credentials and the key in the metadata. No command shows them again, so
keep a copy of the key on another machine. To change the credentials, repeat the command.
The target keeps its key, and its endpoint and region unless you give others. A new
place on S3 needs --key-file or --no-encryption.

   curve-nbd backup target add nas /mnt/backups
   curve-nbd backup target add offsite s3://bucket/prefix \
      --endpoint https://s3.example.com --secret-file s3.env --key-file backup.key`,
			Flags:  resultFlags(append(placeFlags(), noEncryptionFlag(), plaintextFlag("let a target without a key have backups of encrypted volumes"))...),
			Action: atPlace(addBackupTarget),
		}, {
			Name:    "list",
			Aliases: []string{"ls"},
			Usage:   "list the backup targets",
			Description: `Shows no secrets.

   curve-nbd backup target list`,
			Flags: resultFlags(),
			Action: func(ctx *cli.Context) error {
				return showDocument(ctx, &backupTargetList{}, controlpb.BackupsClient.ListBackupTargets, &controlpb.ListBackupTargetsRequest{})
			},
		}, {
			Name:      "rm",
			Usage:     "forget a backup target, with its credentials and its key",
			ArgsUsage: "NAME",
			Description: `Its backups stay. Fails with exit code 4 while a schedule uses it.

   curve-nbd backup target rm offsite`,
			Flags: resultFlags(),
			Action: func(ctx *cli.Context) error {
				return showDocument(ctx, &backupTargetList{}, controlpb.BackupsClient.RemoveBackupTarget, &controlpb.BackupPlace{Name: ctx.Args().First()})
			},
		}},
	}
}

func addBackupTarget(ctx *cli.Context, place *controlpb.BackupPlace) error {
	if place.Url == "" {
		return plain.UsageErrorf("write the place as s3://BUCKET/PREFIX, or as a directory such as ./%s", place.Name)
	}
	place.Name, place.Plaintext = ctx.Args().First(), ctx.Bool("plaintext")
	var all backupTargetList
	if err := showDocument(ctx, &all, controlpb.BackupsClient.AddBackupTarget, place); err != nil {
		return err
	}
	for _, added := range all {
		if added.Name == place.Name {
			warnOfRetention(ctx, added.Retention)
		}
	}
	if place.Profile != "" {
		say(ctx, "the credentials are temporary: to renew them, each gateway needs the profile %q in its own user's ~/.aws", place.Profile)
	} else if place.SessionToken != "" {
		say(ctx, "warning: backups will fail when the session token expires: only --profile and --instance-role renew it")
	}
	return nil
}

type backupTargetList []api.BackupTarget

func (list backupTargetList) Table(t table.Writer) {
	t.AppendHeader(table.Row{"Target", "Place", "Endpoint", "Encrypted"})
	for _, one := range list {
		t.AppendRow(table.Row{one.Name, one.URL, one.Endpoint, one.Encrypted})
	}
}
