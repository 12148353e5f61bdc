// Works out how much of a database would be lost if the whole cluster were lost now.

import { formatSeconds } from "../lib/format.js";

/** @import { NamedRow } from "../lib/api.js" */
/** @typedef {{ loss: string, tone: import("../ui/controls.js").Tone, reason: string }} LossEstimate */

/** @param {string | number | null} seconds */
const describePeriod = (seconds) => `The last ${formatSeconds(Math.max(1, Number(seconds)))}`;

/**
 * @param {NamedRow} archive The current row of SHOW WAL ARCHIVE.
 * @returns {LossEstimate | undefined} Nothing if the archive has no base backup yet.
 */
function estimateFromArchive({ state, until, lag_seconds: lag, reason }) {
  switch (state) {
    case "remote":
      return { loss: "Nothing", tone: "good", reason: "Every acknowledged write is in the remote WAL." };
    case "following":
      return { loss: "Nothing", tone: "good", reason: `This is a standby, ${formatSeconds(lag)} behind its primary.` };
    case "archiving":
      return { loss: describePeriod(lag), tone: "good", reason: "Earlier writes are in the WAL archive." };
    case "failing": {
      // The store may have lost its content, so the lag is only a lower bound.
      const loss = until && Number(lag) > 0 ? `${describePeriod(lag)} or more` : "Unknown";
      return { loss, tone: "bad", reason: `The WAL archive is failing: ${reason}` };
    }
  }
}

/**
 * @param {NamedRow} backup The database's row of `ins_backups`.
 * @param {NamedRow | undefined} archive Its current row of SHOW WAL ARCHIVE.
 * @param {NamedRow | undefined} link Its outbound row of `ins_replicas`.
 * @param {boolean} sharesDisk Whether `backup_dir` is on the disk of the data.
 * @returns {LossEstimate}
 */
export function estimateLoss(backup, archive, link, sharesDisk = false) {
  // A note on an outbound link means that it is suspended or abandoned.
  const isReplicated = link && !link.note;
  if (isReplicated && link.mode === "sync") {
    return {
      loss: "Nothing",
      tone: "good",
      reason: `Writes wait for ${link.sink}, provided its first copy is complete.`,
    };
  }
  const archived = archive && estimateFromArchive(archive);
  if (archived) return archived;
  if (isReplicated) {
    return { loss: "The replication lag", tone: "warning", reason: `The console of ${link.sink} shows the lag.` };
  }
  if (backup.last_backup && sharesDisk) {
    const reason = `backup_dir is on the same disk as the data. ${describePeriod(backup.age_seconds)} would be lost if the last backup is elsewhere.`;
    return { loss: "Possibly everything", tone: "bad", reason };
  }
  if (backup.last_backup) {
    return {
      loss: describePeriod(backup.age_seconds),
      tone: "warning",
      reason: "Earlier writes are in the last backup.",
    };
  }
  const reason = archive ? "The WAL archive has no base backup yet." : "It has no backup and no WAL archive.";
  return { loss: "Everything", tone: "bad", reason };
}
