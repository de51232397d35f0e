# make.py writes the build context, with each architecture's binary, users and certificate authorities:
#
#   runtime-tokio/packaging/make.py --only context
#   docker build --tag quorate target/package/image
FROM scratch
ARG TARGETARCH
LABEL org.opencontainers.image.title="Quorate" org.opencontainers.image.licenses="MIT OR Apache-2.0"
COPY ${TARGETARCH}/ /
# A new volume takes its owner from this directory.
COPY --chown=65532:65532 data /data
USER 65532:65532
ENV QUORATE_DATA=/data QUORATE_HTTP=0.0.0.0:4480
VOLUME /data
EXPOSE 4470 4480
STOPSIGNAL SIGTERM
ENTRYPOINT ["/quorate"]
CMD ["up"]
