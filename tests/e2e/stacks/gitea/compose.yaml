services:
  gitea:
    image: localhost/gitea:conda
    container_name: gitea
    restart: always
    environment:
      - ROOT_URL=https://shop.test/
    ports:
      - 3000:3000
    volumes:
      - ./data:/data
