//! Copies programs and images from the model to the new host, through this process.

use std::collections::BTreeSet;
use std::time::Instant;

use futures_util::future::try_join;

use super::pieces::{Copier, Piece};
use super::remote::{Account, Remote, lines};
use crate::host_facts::installation::{CHUNK, Chunk, NewContainer, bytes_in_parts};
use crate::hosts::reply::Reply;
use crate::ports::{HostTransport, PortError, PortErrorKind};

pub(super) struct Transfer<'a, H: ?Sized> {
    pub(super) model: &'a Remote<'a, H>,
    pub(super) host: &'a Remote<'a, H>,
    pub(super) account: Account<'a>,
    pub(super) began: Instant,
}

impl<H: HostTransport + ?Sized> Transfer<'_, H> {
    /// Copies `chunks`, which are pieces of program files, from the model to temporary files on the new host.
    /// A file whose last piece is among them is then verified, and gets its final name.
    pub(super) async fn copy_programs(&self, mut chunks: Vec<Chunk<'_>>) -> Result<(), PortError> {
        // `target.sh begin` creates the temporary files. It replies `C<path>` for a file that exists under
        // its final name already, which is not copied again.
        let paths = BTreeSet::from_iter(chunks.iter().map(|chunk| chunk.path));
        let begin = Vec::from_iter(["begin"].into_iter().chain(paths));
        let begun = self.run_on_host(&begin, String::new()).await?;
        chunks.retain(|chunk| !Reply::read(&begun).all('C').any(|copied| copied == chunk.path));

        // The chunks of one file are consecutive, so they form one range of bytes.
        let ranges = chunks.chunk_by(|a, b| a.path == b.path).filter_map(|file| {
            let first = file.first()?;
            let last = file.last()?;
            let start = first.index * CHUNK;
            let end = last.index * CHUNK + last.len();
            Some(Piece { path: first.path, bytes: start..end })
        });
        self.copy_ranges(ranges.collect()).await?;

        // A file is complete once its last chunk is copied.
        chunks.retain(Chunk::is_last);
        if chunks.is_empty() {
            return Ok(());
        }
        self.verify_checksums(&chunks).await?;

        // `finish` gives each file its name and its mode, without setuid or write access for others.
        let files = lines(chunks.iter().map(|file| format!("{:o} {}", file.mode & 0o755, file.path)));
        self.run_on_host(&["finish"], files).await.map(drop)
    }

    /// Fails unless the file of each chunk has the same checksum on both hosts.
    async fn verify_checksums(&self, chunks: &[Chunk<'_>]) -> Result<(), PortError> {
        let sum_originals = Vec::from_iter(["sum"].into_iter().chain(chunks.iter().map(|file| file.path)));
        // The new host cuts each copy to its size before it computes the checksum.
        let copied_files = lines(chunks.iter().map(|file| format!("{} {}", file.bytes, file.path)));
        let (originals, copies) =
            try_join(self.model.run_model_script(&sum_originals), self.run_on_host(&["sum"], copied_files))
                .await?;

        let originals = Reply::read(&originals);
        let copies = Reply::read(&copies);
        // Both hosts reply `H<checksum>` for each file, in the order of `chunks`. If all match, this index is
        // past the end.
        let first_mismatch =
            originals.all('H').zip(copies.all('H')).take_while(|(original, copy)| original == copy).count();
        if let Some(file) = chunks.get(first_mismatch) {
            let text = format!(
                "the copy of {} on host {} has another checksum than the original",
                file.path, self.host.host.name
            );
            return Err(PortError::new(PortErrorKind::CommandFailed, text));
        }
        Ok(())
    }

    /// Writes the image to an archive on the model, because the output of `docker save` cannot be read in
    /// pieces.
    pub(super) async fn save_image(&self, container: &NewContainer) -> Result<(), PortError> {
        if !self.has_image(container).await? {
            self.model.run_model_script(&["save", &self.archive_path(container), &container.image]).await?;
        }
        Ok(())
    }

    /// Copies a part of the file to which the model has saved its container image. With `part` 2 and `of` 3,
    /// that is the middle third. Does nothing if the new host has the image.
    pub(super) async fn copy_image_part(
        &self,
        container: &NewContainer,
        part: usize,
        of: usize,
    ) -> Result<(), PortError> {
        if self.has_image(container).await? {
            return Ok(());
        }
        let archive = self.archive_path(container);
        // `begin` creates the partial file on the new host, unless an earlier part has done so.
        let (bytes, _) =
            try_join(self.size_on_model(&archive), self.run_on_host(&["begin", &archive], String::new()))
                .await?;

        let start = bytes_in_parts(bytes, part.saturating_sub(1), of);
        let end = bytes_in_parts(bytes, part, of);
        self.copy_ranges(vec![Piece { path: &archive, bytes: start..end }]).await
    }

    /// Loads the copied archive into the new host's Docker, unless that has the image. Then removes the
    /// archive on both hosts.
    pub(super) async fn load_image(&self, container: &NewContainer) -> Result<(), PortError> {
        let archive = self.archive_path(container);
        if !self.has_image(container).await? {
            let bytes = self.size_on_model(&archive).await?.to_string();
            let fingerprint = self.model.fingerprint(&container.image).await?;
            self.run_on_host(&["load", &fingerprint, &archive, &bytes], String::new()).await?;
        }

        self.run_on_host(&["discard", &archive], String::new()).await?;
        self.discard_archive(container).await
    }

    pub(super) async fn discard_archive(&self, container: &NewContainer) -> Result<(), PortError> {
        self.model.run_model_script(&["discard", &self.archive_path(container)]).await.map(drop)
    }

    /// Returns the path of the archive on both hosts.
    pub(super) fn archive_path(&self, container: &NewContainer) -> String {
        let id = container.image.trim_start_matches("sha256:").chars().filter(char::is_ascii_hexdigit);
        format!("/var/lib/kwdb-scale-image.{}.tar", String::from_iter(id.take(12)))
    }

    /// Returns `true` if the new host's Docker has the model's image, which the item `I` reports.
    async fn has_image(&self, container: &NewContainer) -> Result<bool, PortError> {
        let fingerprint = self.model.fingerprint(&container.image).await?;
        Ok(Reply::read(&self.run_on_host(&["has-image", &fingerprint], String::new()).await?).has("I"))
    }

    /// Returns the size in bytes of a file on the model, which the item `Z` reports.
    async fn size_on_model(&self, path: &str) -> Result<u64, PortError> {
        let reply = self.model.run_model_script(&["size", path]).await?;
        Reply::read(&reply)
            .first('Z')
            .and_then(|bytes| bytes.parse().ok())
            .ok_or_else(|| self.model.changed_error(path))
    }

    async fn copy_ranges(&self, ranges: Vec<Piece<'_>>) -> Result<(), PortError> {
        Copier { model: self.model, host: self.host, began: self.began }.copy(&ranges).await
    }

    async fn run_on_host(&self, words: &[&str], input: String) -> Result<String, PortError> {
        self.host.run_target_script(self.account, words, input).await
    }
}
